output "security_group_id" {
  description = "Security group of the connectors, for the inbound rules of applications"
  value       = aws_security_group.this.id
}

output "role_name" {
  description = "Role of the instances, for further policies"
  value       = aws_iam_role.this.name
}
