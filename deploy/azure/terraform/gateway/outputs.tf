output "site_resolvers" {
  description = "The value of `resolvers` in the Site object"
  value       = [var.resolver_cidr]
}

output "address" {
  description = "The load balancer's address: next hop of routes, and DNS server for private zones"
  value       = azurerm_lb.this.private_ip_address
}
