# See docs/how-to/deploy-on-azure.md.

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
  health_port = 8091

  # By position, because the tables' IDs may be unknown until they are created.
  routes = {
    for pair in setproduct(range(length(var.route_table_ids)), setunion([var.pool], var.routes)) :
    "${pair[0]} ${pair[1]}" => { table = split("/", var.route_table_ids[pair[0]]), network = pair[1] }
  }
}

module "machines" {
  source = "../scale-set"

  name                = var.name
  resource_group_name = var.resource_group_name
  location            = var.location
  subnet_id           = var.subnet_id
  token_secret_id     = var.token_secret_id
  ssh_public_key      = var.ssh_public_key
  binary_url          = var.binary_url
  binary_sha256       = var.binary_sha256
  size                = var.size
  vm_size             = var.vm_size
  availability_zones  = var.availability_zones
  settings            = { ROLE = "gateway", POOL = var.pool }

  # Through the rule, so that it is created before the machines and deleted after them.
  backend_pool_ids = azurerm_lb_rule.all_ports.backend_address_pool_ids
  inbound = concat(
    [{ source = "AzureLoadBalancer", port = tostring(local.health_port) }, { source = var.resolver_cidr, port = "53" }],
    [for network in var.workload_cidrs : { source = network, port = "*" }],
  )
}

# The routes lead here and never change, so the gateways need no permission to edit them.
resource "azurerm_lb" "this" {
  name                = var.name
  resource_group_name = var.resource_group_name
  location            = var.location
  sku                 = "Standard"

  frontend_ip_configuration {
    name      = "gateways"
    subnet_id = var.subnet_id
    zones     = var.availability_zones
  }
}

resource "azurerm_lb_backend_address_pool" "this" {
  name            = "gateways"
  loadbalancer_id = azurerm_lb.this.id
}

resource "azurerm_lb_probe" "ready" {
  name                = "ready"
  loadbalancer_id     = azurerm_lb.this.id
  protocol            = "Http"
  port                = local.health_port
  request_path        = "/readyz"
  interval_in_seconds = 5
}

# Floating IP stays off: DNS queries for the frontend must arrive at a gateway's own address.
resource "azurerm_lb_rule" "all_ports" {
  name                           = "all-ports"
  loadbalancer_id                = azurerm_lb.this.id
  frontend_ip_configuration_name = "gateways"
  backend_address_pool_ids       = [azurerm_lb_backend_address_pool.this.id]
  probe_id                       = azurerm_lb_probe.ready.id
  protocol                       = "All"
  frontend_port                  = 0
  backend_port                   = 0
  load_distribution              = "SourceIP"
  idle_timeout_in_minutes        = 30
}

resource "azurerm_route" "this" {
  for_each = local.routes

  name                   = "${var.name}-${replace(each.value.network, "/", "-")}"
  resource_group_name    = each.value.table[4]
  route_table_name       = each.value.table[8]
  address_prefix         = each.value.network
  next_hop_type          = "VirtualAppliance"
  next_hop_in_ip_address = azurerm_lb.this.private_ip_address

  depends_on = [module.machines]
}
