# The machines of the connectors and gateway modules.

terraform {
  required_version = ">= 1.5"

  required_providers {
    azurerm = {
      source  = "hashicorp/azurerm"
      version = "~> 4.74"
    }
  }
}

locals {
  secret = regex("/vaults/(?P<vault>[^/]+)/secrets/(?P<name>[^/]+)$", var.token_secret_id)
}

resource "azurerm_user_assigned_identity" "this" {
  name                = var.name
  resource_group_name = var.resource_group_name
  location            = var.location
}

resource "azurerm_role_assignment" "read_token" {
  scope                = var.token_secret_id
  role_definition_name = "Key Vault Secrets User"
  principal_id         = azurerm_user_assigned_identity.this.principal_id
  principal_type       = "ServicePrincipal"
}

resource "azurerm_network_security_group" "this" {
  name                = var.name
  resource_group_name = var.resource_group_name
  location            = var.location

  dynamic "security_rule" {
    for_each = var.inbound

    content {
      name                       = "allow-${security_rule.key}"
      priority                   = 100 + security_rule.key
      direction                  = "Inbound"
      access                     = "Allow"
      protocol                   = "*"
      source_address_prefix      = security_rule.value.source
      source_port_range          = "*"
      destination_address_prefix = "*"
      destination_port_range     = security_rule.value.port
    }
  }

  # Azure's default rules admit the whole VNet.
  security_rule {
    name                       = "deny"
    priority                   = 4096
    direction                  = "Inbound"
    access                     = "Deny"
    protocol                   = "*"
    source_address_prefix      = "*"
    source_port_range          = "*"
    destination_address_prefix = "*"
    destination_port_range     = "*"
  }
}

module "boot" {
  source = "../../../boot"

  binary_url    = var.binary_url
  binary_sha256 = var.binary_sha256
  settings = merge(var.settings, {
    CLOUD        = "azure"
    TOKEN_SECRET = "https://${local.secret.vault}.vault.azure.net/secrets/${local.secret.name}?api-version=7.4"
    IDENTITY_URL = "http://169.254.169.254/metadata/identity/oauth2/token?api-version=2018-02-01&resource=${urlencode("https://vault.azure.net")}&client_id=${azurerm_user_assigned_identity.this.client_id}"
  })
}

resource "azurerm_linux_virtual_machine_scale_set" "this" {
  name                = var.name
  resource_group_name = var.resource_group_name
  location            = var.location
  sku                 = var.vm_size
  instances           = var.size
  zones               = var.availability_zones
  admin_username      = "azureuser"
  custom_data         = base64encode(module.boot.script)

  # Surplus machines would use the token before Azure deletes them.
  overprovision = false

  admin_ssh_key {
    username   = "azureuser"
    public_key = var.ssh_public_key
  }

  identity {
    type         = "UserAssigned"
    identity_ids = [azurerm_user_assigned_identity.this.id]
  }

  source_image_reference {
    publisher = "Canonical"
    offer     = "ubuntu-24_04-lts"
    sku       = "server"
    version   = "latest"
  }

  os_disk {
    caching              = "ReadWrite"
    storage_account_type = "StandardSSD_LRS"
  }

  boot_diagnostics {}

  network_interface {
    name                      = "primary"
    primary                   = true
    network_security_group_id = azurerm_network_security_group.this.id
    enable_ip_forwarding      = var.settings.ROLE == "gateway"

    ip_configuration {
      name                                   = "primary"
      primary                                = true
      subnet_id                              = var.subnet_id
      load_balancer_backend_address_pool_ids = var.backend_pool_ids
    }
  }

  depends_on = [azurerm_role_assignment.read_token]
}
