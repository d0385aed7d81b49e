output "site_resolvers" {
  description = "The value of `resolvers` in the Site object"
  value       = ["${var.resolver_address_a}/32", "${var.resolver_address_b}/32"]
}

output "gateway_addresses" {
  description = "The gateways' own addresses"
  value       = [for interface in aws_network_interface.this : interface.private_ip]
}

output "role_name" {
  description = "Role of the instances, for further policies"
  value       = aws_iam_role.this.name
}
