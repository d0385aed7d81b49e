# See docs/how-to/deploy-brokers-on-aws.md.

terraform {
  required_version = ">= 1.5"

  required_providers {
    aws = {
      source  = "hashicorp/aws"
      version = "~> 6.46"
    }
  }
}

locals {
  regions      = { for name, broker in var.brokers : name => regex("^(.*)[a-z]$", broker.availability_zone)[0] }
  peer_secrets = [for name, secret in aws_secretsmanager_secret.token : secret.arn if name != var.first_broker]
}

# Terraform never reads or writes the values, so no token is in its state.
resource "aws_secretsmanager_secret" "token" {
  for_each = local.regions

  region      = each.value
  name_prefix = "selvedge-${each.key}-"
  description = "Single-use join token of ${each.key}.${var.name}. Keep it: it shows that the cluster exists"
}

resource "aws_iam_role" "this" {
  for_each = local.regions

  name_prefix = "selvedge-broker-"
  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Principal = { Service = "ec2.amazonaws.com" }, Action = "sts:AssumeRole" }]
  })
}

resource "aws_iam_role_policy" "this" {
  for_each = local.regions

  name = "join-token-and-shell"
  role = aws_iam_role.this[each.key].id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      {
        Effect   = "Allow"
        Action   = ["secretsmanager:DescribeSecret", "secretsmanager:GetSecretValue"]
        Resource = aws_secretsmanager_secret.token[each.key].arn
      },
      # Session Manager. Its managed policy would also let the broker read every parameter of the account.
      { Effect = "Allow", Action = ["ssm:UpdateInstanceInformation", "ssmmessages:*"], Resource = "*" },
    ]
  })
}

resource "aws_iam_role_policy" "store_tokens" {
  name = "store-join-tokens"
  role = aws_iam_role.this[var.first_broker].id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect   = "Allow"
      Action   = ["secretsmanager:DescribeSecret", "secretsmanager:PutSecretValue"]
      Resource = local.peer_secrets
    }]
  })
}

resource "aws_iam_instance_profile" "this" {
  for_each = local.regions

  name_prefix = "selvedge-broker-"
  role        = aws_iam_role.this[each.key].name
}

data "aws_ssm_parameter" "image" {
  for_each = local.regions

  region = each.value
  name   = "/aws/service/ami-amazon-linux-latest/al2023-ami-kernel-default-${var.architecture == "arm64" ? "arm64" : "x86_64"}"
}

module "boot" {
  for_each = local.regions
  source   = "../../../boot"

  binary_url    = var.binary_url
  binary_sha256 = var.binary_sha256
  settings = {
    CLOUD        = "aws"
    ROLE         = "broker"
    CLUSTER      = var.name
    OWNER        = var.owner
    ACME         = var.acme_directory
    NAME         = each.key
    REGION       = each.value
    HOST         = aws_route53_record.broker[each.key].name
    TOKEN_SECRET = aws_secretsmanager_secret.token[each.key].arn
    PEER_SECRETS = each.key == var.first_broker ? join(" ", local.peer_secrets) : ""
  }
}

resource "aws_instance" "this" {
  for_each = local.regions

  region               = each.value
  ami                  = data.aws_ssm_parameter.image[each.key].insecure_value
  instance_type        = coalesce(var.brokers[each.key].instance_type, var.architecture == "arm64" ? "m6g.large" : "m6i.large")
  iam_instance_profile = aws_iam_instance_profile.this[each.key].name
  user_data_base64     = base64encode(module.boot[each.key].script)
  tags                 = { Name = "selvedge-${each.key}" }

  primary_network_interface {
    network_interface_id = aws_network_interface.this[each.key].id
  }

  metadata_options {
    http_endpoint               = "enabled"
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }

  # The disk has the cluster's data, audit records and backups.
  root_block_device {
    encrypted             = true
    volume_type           = "gp3"
    volume_size           = var.brokers[each.key].disk_gib
    delete_on_termination = false
  }

  # A new image or binary would otherwise replace or restart all brokers at once.
  lifecycle {
    ignore_changes = [ami, user_data, user_data_base64]
  }

  depends_on = [aws_iam_role_policy.this, aws_route53_record.cluster, aws_vpc_security_group_egress_rule.all]
}
