# The real provider still validates arguments, so IDs need their real form.
mock_provider "azurerm" {
  mock_resource "azurerm_user_assigned_identity" {
    defaults = { id = "/subscriptions/0/resourceGroups/site/providers/Microsoft.ManagedIdentity/userAssignedIdentities/a", principal_id = "00000000-0000-0000-0000-000000000000" }
  }
  mock_resource "azurerm_network_security_group" {
    defaults = { id = "/subscriptions/0/resourceGroups/site/providers/Microsoft.Network/networkSecurityGroups/a" }
  }
  mock_resource "azurerm_lb" {
    defaults = { id = "/subscriptions/0/resourceGroups/site/providers/Microsoft.Network/loadBalancers/a", private_ip_address = "10.0.0.4" }
  }
  mock_resource "azurerm_lb_backend_address_pool" {
    defaults = { id = "/subscriptions/0/resourceGroups/site/providers/Microsoft.Network/loadBalancers/a/backendAddressPools/a" }
  }
  mock_resource "azurerm_subnet" {
    defaults = { id = "/subscriptions/0/resourceGroups/site/providers/Microsoft.Network/virtualNetworks/site/subnets/a" }
  }
  mock_resource "azurerm_private_dns_resolver" {
    defaults = { id = "/subscriptions/0/resourceGroups/site/providers/Microsoft.Network/dnsResolvers/a" }
  }
  mock_resource "azurerm_private_dns_resolver_outbound_endpoint" {
    defaults = { id = "/subscriptions/0/resourceGroups/site/providers/Microsoft.Network/dnsResolvers/a/outboundEndpoints/a" }
  }
  mock_resource "azurerm_private_dns_resolver_dns_forwarding_ruleset" {
    defaults = { id = "/subscriptions/0/resourceGroups/site/providers/Microsoft.Network/dnsForwardingRulesets/a" }
  }
}

mock_provider "google" {}

run "examples" {}
