# Each broker has its own VPC. Brokers reach each other at their public addresses, with mutual TLS.

resource "aws_vpc" "this" {
  for_each = local.regions

  region     = each.value
  cidr_block = "10.255.255.0/28"
  tags       = { Name = "selvedge-${each.key}" }
}

resource "aws_subnet" "this" {
  for_each = local.regions

  region            = each.value
  vpc_id            = aws_vpc.this[each.key].id
  cidr_block        = aws_vpc.this[each.key].cidr_block
  availability_zone = var.brokers[each.key].availability_zone
}

resource "aws_internet_gateway" "this" {
  for_each = local.regions

  region = each.value
  vpc_id = aws_vpc.this[each.key].id
}

resource "aws_route" "internet" {
  for_each = local.regions

  region                 = each.value
  route_table_id         = aws_vpc.this[each.key].main_route_table_id
  destination_cidr_block = "0.0.0.0/0"
  gateway_id             = aws_internet_gateway.this[each.key].id
}

resource "aws_security_group" "this" {
  for_each = local.regions

  region      = each.value
  name_prefix = "selvedge-broker-"
  description = "Selvedge broker"
  vpc_id      = aws_vpc.this[each.key].id
}

resource "aws_vpc_security_group_ingress_rule" "https" {
  for_each = local.regions

  region            = each.value
  security_group_id = aws_security_group.this[each.key].id
  description       = "Sessions, browsers and other brokers"
  ip_protocol       = "tcp"
  from_port         = 443
  to_port           = 443
  cidr_ipv4         = "0.0.0.0/0"
}

resource "aws_vpc_security_group_egress_rule" "all" {
  for_each = local.regions

  region            = each.value
  security_group_id = aws_security_group.this[each.key].id
  description       = "Other brokers, identity providers, mail and audit receivers"
  ip_protocol       = "-1"
  cidr_ipv4         = "0.0.0.0/0"
}

# The interface has its public address before the instance boots, and outlives it.
resource "aws_network_interface" "this" {
  for_each = local.regions

  region          = each.value
  subnet_id       = aws_subnet.this[each.key].id
  security_groups = [aws_security_group.this[each.key].id]
}

resource "aws_eip" "this" {
  for_each = local.regions

  region            = each.value
  domain            = "vpc"
  network_interface = aws_network_interface.this[each.key].id

  depends_on = [aws_route.internet]
}

resource "aws_route53_record" "broker" {
  for_each = local.regions

  zone_id = var.zone_id
  name    = "${each.key}.${var.name}"
  type    = "A"
  ttl     = 60
  records = [aws_eip.this[each.key].public_ip]
}

resource "aws_route53_health_check" "this" {
  for_each = local.regions

  type              = "TCP"
  ip_address        = aws_eip.this[each.key].public_ip
  port              = 443
  request_interval  = 30
  failure_threshold = 2
  tags              = { Name = "selvedge-${each.key}" }
}

resource "aws_route53_record" "cluster" {
  for_each = local.regions

  zone_id                          = var.zone_id
  name                             = var.name
  type                             = "A"
  ttl                              = 30
  records                          = [aws_eip.this[each.key].public_ip]
  set_identifier                   = each.key
  health_check_id                  = aws_route53_health_check.this[each.key].id
  multivalue_answer_routing_policy = true
}
