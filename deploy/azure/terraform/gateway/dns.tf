# Makes Azure's DNS service forward the private zones to the gateways.

locals {
  resolvers = length(var.dns_zones) > 0 ? 1 : 0
  vnet_id   = split("/subnets/", var.subnet_id)[0]
}

resource "azurerm_subnet" "resolver" {
  count = local.resolvers

  name                 = "${var.name}-resolver"
  resource_group_name  = split("/", local.vnet_id)[4]
  virtual_network_name = split("/", local.vnet_id)[8]
  address_prefixes     = [var.resolver_cidr]

  delegation {
    name = "resolver"

    service_delegation {
      name    = "Microsoft.Network/dnsResolvers"
      actions = ["Microsoft.Network/virtualNetworks/subnets/join/action"]
    }
  }
}

resource "azurerm_private_dns_resolver" "this" {
  count = local.resolvers

  name                = var.name
  resource_group_name = var.resource_group_name
  location            = var.location
  virtual_network_id  = local.vnet_id
}

resource "azurerm_private_dns_resolver_outbound_endpoint" "this" {
  count = local.resolvers

  name                    = var.name
  location                = var.location
  private_dns_resolver_id = azurerm_private_dns_resolver.this[0].id
  subnet_id               = azurerm_subnet.resolver[0].id
}

resource "azurerm_private_dns_resolver_dns_forwarding_ruleset" "this" {
  count = local.resolvers

  name                                       = var.name
  resource_group_name                        = var.resource_group_name
  location                                   = var.location
  private_dns_resolver_outbound_endpoint_ids = [azurerm_private_dns_resolver_outbound_endpoint.this[0].id]
}

resource "azurerm_private_dns_resolver_forwarding_rule" "this" {
  for_each = toset([for zone in var.dns_zones : trimsuffix(zone, ".")])

  name                      = replace(each.value, ".", "_")
  dns_forwarding_ruleset_id = azurerm_private_dns_resolver_dns_forwarding_ruleset.this[0].id
  domain_name               = "${each.value}."

  target_dns_servers {
    ip_address = azurerm_lb.this.private_ip_address
    port       = 53
  }
}

resource "azurerm_private_dns_resolver_virtual_network_link" "this" {
  count = local.resolvers

  name                      = var.name
  dns_forwarding_ruleset_id = azurerm_private_dns_resolver_dns_forwarding_ruleset.this[0].id
  virtual_network_id        = local.vnet_id
}
