output "brokers" {
  description = "Each broker's public address, role, secret, and the command that opens a shell on it"
  value = {
    for name, region in local.regions : name => {
      address          = aws_eip.this[name].public_ip
      role_name        = aws_iam_role.this[name].name
      token_secret_arn = aws_secretsmanager_secret.token[name].arn
      shell            = "aws ssm start-session --region ${region} --target ${aws_instance.this[name].id}"
    }
  }
}

output "owner_command" {
  description = "Prints the link for the owner's account, when run on the first broker"
  value       = "sudo selvedge setup ${var.name} --owner ${var.owner}"
}
