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
  name_prefix = "selvedge-gateway-"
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
  name_prefix = "selvedge-gateway-"
  role        = aws_iam_role.this.name
}

data "aws_partition" "current" {}

data "aws_caller_identity" "current" {}

locals {
  sides = {
    A = { subnet_id = var.subnet_id_a, availability_zone = var.availability_zone_a }
    B = { subnet_id = var.subnet_id_b, availability_zone = var.availability_zone_b }
  }
  ec2_arn = "arn:${data.aws_partition.current.partition}:ec2:${data.aws_region.current.region}:${data.aws_caller_identity.current.account_id}"
}

resource "aws_iam_role_policy" "take_over" {
  name = "take-over"
  role = aws_iam_role.this.id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect   = "Allow"
      Action   = "ec2:ReplaceRoute"
      Resource = [for table in var.route_table_ids : "${local.ec2_arn}:route-table/${table}"]
    }]
  })
}

resource "aws_security_group" "this" {
  name_prefix = "selvedge-gateway-"
  description = "Selvedge gateways"
  vpc_id      = var.vpc_id
}

resource "aws_vpc_security_group_ingress_rule" "workloads" {
  for_each = toset(["tcp", "udp"])

  security_group_id = aws_security_group.this.id
  description       = "Connections of workloads"
  ip_protocol       = each.value
  from_port         = 0
  to_port           = 65535
  cidr_ipv4         = var.workload_cidr
}

resource "aws_vpc_security_group_ingress_rule" "dns" {
  for_each = toset(["tcp", "udp"])

  security_group_id            = aws_security_group.this.id
  description                  = "DNS from the resolver"
  ip_protocol                  = each.value
  from_port                    = 53
  to_port                      = 53
  referenced_security_group_id = aws_security_group.resolver.id
}

resource "aws_vpc_security_group_ingress_rule" "health" {
  security_group_id            = aws_security_group.this.id
  description                  = "Health checks from the peer"
  ip_protocol                  = "tcp"
  from_port                    = 8091
  to_port                      = 8091
  referenced_security_group_id = aws_security_group.this.id
}

resource "aws_vpc_security_group_egress_rule" "health" {
  security_group_id            = aws_security_group.this.id
  description                  = "Health checks of the peer"
  ip_protocol                  = "tcp"
  from_port                    = 8091
  to_port                      = 8091
  referenced_security_group_id = aws_security_group.this.id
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

resource "aws_vpc_security_group_egress_rule" "internet" {
  for_each = toset(var.internet_egress ? ["tcp", "udp"] : [])

  security_group_id = aws_security_group.this.id
  description       = "Internet egress"
  ip_protocol       = each.value
  from_port         = 0
  to_port           = 65535
  cidr_ipv4         = "0.0.0.0/0"
}

# The interfaces outlive the instances, so routes, resolver targets and peer addresses survive a replacement.
resource "aws_network_interface" "this" {
  for_each = local.sides

  description       = "Selvedge gateway ${each.key}"
  subnet_id         = each.value.subnet_id
  security_groups   = [aws_security_group.this.id]
  source_dest_check = false

  # Otherwise an interface could be given an address that is meant for the resolver.
  depends_on = [aws_route53_resolver_endpoint.this]
}

resource "aws_launch_template" "this" {
  for_each = local.sides

  name_prefix   = "selvedge-gateway-"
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
    device_index          = 0
    network_interface_id  = aws_network_interface.this[each.key].id
    delete_on_termination = false
  }

  user_data = base64encode(templatefile("${path.module}/user-data.sh.tftpl", {
    region          = data.aws_region.current.region
    binary_url      = var.binary_url
    binary_sha256   = var.binary_sha256
    broker_host     = var.broker_host
    broker_web_port = var.broker_web_port
    key_secret_arn  = var.key_secret_arn
    side            = each.key
    interface_a     = aws_network_interface.this["A"].id
    interface_b     = aws_network_interface.this["B"].id
    address_a       = aws_network_interface.this["A"].private_ip
    address_b       = aws_network_interface.this["B"].private_ip
    pool            = var.pool
    internet_egress = var.internet_egress
    route_table_ids = join(" ", var.route_table_ids)
  }))
}

# Each gateway is an autoscaling group of one instance.
resource "aws_autoscaling_group" "this" {
  for_each = local.sides

  name_prefix        = "selvedge-gateway-${each.key}-"
  min_size           = 1
  max_size           = 1
  availability_zones = [each.value.availability_zone]

  launch_template {
    id      = aws_launch_template.this[each.key].id
    version = aws_launch_template.this[each.key].latest_version
  }

  tag {
    key                 = "Name"
    value               = "selvedge-gateway-${each.key}"
    propagate_at_launch = true
  }

  depends_on = [
    aws_iam_role_policy.read_key,
    aws_iam_role_policy.take_over,
    aws_vpc_security_group_egress_rule.brokers,
    aws_vpc_security_group_egress_rule.health,
    aws_vpc_security_group_ingress_rule.health,
  ]
}

resource "aws_route" "pool" {
  count = length(var.route_table_ids)

  route_table_id         = var.route_table_ids[count.index]
  destination_cidr_block = var.pool
  network_interface_id   = aws_network_interface.this["A"].id

  # The gateways change the target when they fail over.
  lifecycle {
    ignore_changes = [network_interface_id]
  }
}

resource "aws_route" "internet" {
  count = var.internet_egress ? length(var.route_table_ids) : 0

  route_table_id         = var.route_table_ids[count.index]
  destination_cidr_block = "0.0.0.0/0"
  network_interface_id   = aws_network_interface.this["A"].id

  # The gateways change the target when they fail over.
  lifecycle {
    ignore_changes = [network_interface_id]
  }
}

resource "aws_security_group" "resolver" {
  name_prefix = "selvedge-resolver-"
  description = "Resolver endpoint for Selvedge gateways"
  vpc_id      = var.vpc_id
}

resource "aws_vpc_security_group_egress_rule" "dns" {
  for_each = toset(["tcp", "udp"])

  security_group_id            = aws_security_group.resolver.id
  description                  = "DNS to the gateways"
  ip_protocol                  = each.value
  from_port                    = 53
  to_port                      = 53
  referenced_security_group_id = aws_security_group.this.id
}

resource "aws_route53_resolver_endpoint" "this" {
  direction          = "OUTBOUND"
  security_group_ids = [aws_security_group.resolver.id]

  ip_address {
    subnet_id = var.subnet_id_a
    ip        = var.resolver_address_a
  }

  ip_address {
    subnet_id = var.subnet_id_b
    ip        = var.resolver_address_b
  }
}

resource "aws_route53_resolver_rule" "this" {
  rule_type            = "FORWARD"
  domain_name          = var.zone
  resolver_endpoint_id = aws_route53_resolver_endpoint.this.id

  target_ip {
    ip   = aws_network_interface.this["A"].private_ip
    port = 53
  }

  target_ip {
    ip   = aws_network_interface.this["B"].private_ip
    port = 53
  }
}

resource "aws_route53_resolver_rule_association" "this" {
  resolver_rule_id = aws_route53_resolver_rule.this.id
  vpc_id           = var.vpc_id
}
