# See docs/how-to/deploy-on-aws.md.

terraform {
  required_version = ">= 1.5"

  required_providers {
    aws = {
      source  = "hashicorp/aws"
      version = "~> 6.0"
    }
  }
}

data "aws_region" "current" {}

resource "aws_iam_role" "this" {
  name_prefix = "selvedge-connector-"
  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Principal = { Service = "ec2.amazonaws.com" }, Action = "sts:AssumeRole" }]
  })
}

resource "aws_iam_role_policy" "read_key" {
  name = "read-provisioning-key"
  role = aws_iam_role.this.id
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "secretsmanager:GetSecretValue", Resource = var.key_secret_arn }]
  })
}

resource "aws_iam_instance_profile" "this" {
  name_prefix = "selvedge-connector-"
  role        = aws_iam_role.this.name
}

# No inbound rule: connectors only dial out.
resource "aws_security_group" "this" {
  name_prefix = "selvedge-connector-"
  description = "Selvedge connectors"
  vpc_id      = var.vpc_id
}

resource "aws_vpc_security_group_egress_rule" "brokers" {
  for_each = toset([for port in [443, var.broker_web_port, var.broker_edge_port] : tostring(port)])

  security_group_id = aws_security_group.this.id
  description       = "Brokers, AWS APIs, packages and the binary"
  ip_protocol       = "tcp"
  from_port         = each.value
  to_port           = each.value
  cidr_ipv4         = "0.0.0.0/0"
}

resource "aws_vpc_security_group_egress_rule" "applications" {
  for_each = toset(["tcp", "udp"])

  security_group_id = aws_security_group.this.id
  description       = "Applications"
  ip_protocol       = each.value
  from_port         = 0
  to_port           = 65535
  cidr_ipv4         = var.application_cidr
}

resource "aws_launch_template" "this" {
  name_prefix   = "selvedge-connector-"
  image_id      = var.image_id
  instance_type = var.instance_type

  iam_instance_profile {
    arn = aws_iam_instance_profile.this.arn
  }

  metadata_options {
    http_endpoint               = "enabled"
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }

  block_device_mappings {
    device_name = "/dev/xvda"

    ebs {
      encrypted   = true
      volume_type = "gp3"
    }
  }

  network_interfaces {
    device_index                = 0
    associate_public_ip_address = false
    delete_on_termination       = true
    security_groups             = [aws_security_group.this.id]
  }

  user_data = base64encode(templatefile("${path.module}/user-data.sh.tftpl", {
    region          = data.aws_region.current.region
    binary_url      = var.binary_url
    binary_sha256   = var.binary_sha256
    broker_host     = var.broker_host
    broker_web_port = var.broker_web_port
    key_secret_arn  = var.key_secret_arn
    allow           = join("\", \"", var.allow)
  }))
}

resource "aws_autoscaling_group" "this" {
  name_prefix         = "selvedge-connector-"
  min_size            = var.size
  max_size            = var.size
  vpc_zone_identifier = var.subnet_ids

  launch_template {
    id      = aws_launch_template.this.id
    version = aws_launch_template.this.latest_version
  }

  tag {
    key                 = "Name"
    value               = "selvedge-connector"
    propagate_at_launch = true
  }

  depends_on = [aws_iam_role_policy.read_key, aws_vpc_security_group_egress_rule.brokers]
}
