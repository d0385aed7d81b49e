# An account in moto, for the example of the manual and the other two modules.

provider "aws" {
  region                  = "eu-central-1"
  access_key              = "test"
  secret_key              = "test"
  skip_metadata_api_check = true
  max_retries             = 2
}

resource "aws_route53_zone" "example" { name = "example.com" }
resource "aws_secretsmanager_secret" "token" { name = "token" }
resource "aws_vpc" "site" { cidr_block = "10.0.0.0/16" }
resource "aws_route_table" "workloads" { vpc_id = aws_vpc.site.id }

resource "aws_subnet" "site" {
  for_each = { a = "10.0.0.0/24", b = "10.0.1.0/24" }

  vpc_id            = aws_vpc.site.id
  cidr_block        = each.value
  availability_zone = "eu-central-1${each.key}"
}

data "aws_ssm_parameter" "image" { name = "/aws/service/ami-amazon-linux-latest/al2023-ami-kernel-default-x86_64" }

module "connectors" {
  source = "./selvedge/deploy/aws/terraform/connectors"

  vpc_id           = aws_vpc.site.id
  broker_host      = "access.example.com"
  broker_web_port  = 443
  key_secret_arn   = aws_secretsmanager_secret.token.arn
  binary_url       = var.binary_url
  binary_sha256    = var.binary_sha256
  image_id         = data.aws_ssm_parameter.image.insecure_value
  subnet_ids       = [for subnet in aws_subnet.site : subnet.id]
  application_cidr = "10.0.0.0/16"
  allow            = ["10.0.0.0/16:443"]
}

module "gateway" {
  source = "./selvedge/deploy/aws/terraform/gateway"

  vpc_id              = aws_vpc.site.id
  broker_host         = "access.example.com"
  broker_web_port     = 443
  key_secret_arn      = aws_secretsmanager_secret.token.arn
  binary_url          = var.binary_url
  binary_sha256       = var.binary_sha256
  image_id            = data.aws_ssm_parameter.image.insecure_value
  subnet_id_a         = aws_subnet.site["a"].id
  subnet_id_b         = aws_subnet.site["b"].id
  availability_zone_a = "eu-central-1a"
  availability_zone_b = "eu-central-1b"
  resolver_address_a  = "10.0.0.10"
  resolver_address_b  = "10.0.1.10"
  workload_cidr       = "10.0.0.0/16"
  route_table_ids     = [aws_route_table.workloads.id]
  zone                = "corp.internal"
  internet_egress     = true
}
