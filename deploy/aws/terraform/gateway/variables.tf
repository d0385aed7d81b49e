variable "vpc_id" {
  description = "The VPC"
  type        = string
}

variable "subnet_id_a" {
  description = "Private subnet of gateway A, with a route to the brokers and to AWS APIs"
  type        = string
}

variable "availability_zone_a" {
  description = "Availability zone of subnet A"
  type        = string
}

variable "resolver_address_a" {
  description = "Free address in subnet A, for the outbound endpoint of the resolver"
  type        = string

  validation {
    condition     = can(regex("^([0-9]{1,3}\\.){3}[0-9]{1,3}$", var.resolver_address_a))
    error_message = "Must be an IPv4 address."
  }
}

variable "subnet_id_b" {
  description = "Private subnet of gateway B, with a route to the brokers and to AWS APIs"
  type        = string
}

variable "availability_zone_b" {
  description = "Availability zone of subnet B"
  type        = string
}

variable "resolver_address_b" {
  description = "Free address in subnet B, for the outbound endpoint of the resolver"
  type        = string

  validation {
    condition     = can(regex("^([0-9]{1,3}\\.){3}[0-9]{1,3}$", var.resolver_address_b))
    error_message = "Must be an IPv4 address."
  }
}

variable "workload_cidr" {
  description = "Network of the workloads that may send packets to the gateways"
  type        = string

  validation {
    condition     = can(regex("^(10\\.[0-9.]+/([89]|[12][0-9]|3[0-2])|(172\\.(1[6-9]|2[0-9]|3[01])|192\\.168|100\\.(6[4-9]|[7-9][0-9]|1[01][0-9]|12[0-7]))\\.[0-9.]+/(1[0-9]|2[0-9]|3[0-2]))$", var.workload_cidr))
    error_message = "Must be a private IPv4 network."
  }
}

variable "route_table_ids" {
  description = "Route tables of the workloads' subnets, not those of the gateways' subnets"
  type        = list(string)

  validation {
    condition     = length(var.route_table_ids) > 0 && alltrue([for item in var.route_table_ids : can(regex("^rtb-[0-9a-f]+$", item))])
    error_message = "Must be IDs of route tables."
  }
}

variable "zone" {
  description = "DNS zone that the VPC resolver forwards to the gateways"
  type        = string

  validation {
    condition     = can(regex("^[a-z0-9][a-z0-9.-]*$", var.zone))
    error_message = "Must be a DNS name in lowercase."
  }
}

variable "pool" {
  description = "Network of the synthetic addresses"
  type        = string
  default     = "100.127.0.0/16"

  validation {
    condition     = can(regex("^[0-9]{1,3}\\.[0-9]{1,3}\\.0\\.0/16$", var.pool))
    error_message = "Must be an IPv4 network of size /16."
  }
}

variable "internet_egress" {
  description = "Also route 0.0.0.0/0 to the gateways; the route tables must not have that route yet"
  type        = bool
  default     = false
}

variable "broker_host" {
  description = "Name or IPv4 address of the broker to enrol with"
  type        = string

  validation {
    condition     = can(regex("^[A-Za-z0-9.-]+$", var.broker_host))
    error_message = "Must be a host name or IPv4 address without a port."
  }
}

variable "broker_web_port" {
  description = "Port of the brokers' web listeners"
  type        = number
  default     = 8443

  validation {
    condition     = var.broker_web_port >= 1 && var.broker_web_port <= 65535
    error_message = "Must be between 1 and 65535."
  }
}

variable "broker_edge_port" {
  description = "Port of the brokers' edge listeners"
  type        = number
  default     = 443

  validation {
    condition     = var.broker_edge_port >= 1 && var.broker_edge_port <= 65535
    error_message = "Must be between 1 and 65535."
  }
}

variable "key_secret_arn" {
  description = "ARN of the Secrets Manager secret that holds the provisioning key as plain text"
  type        = string

  validation {
    condition     = can(regex("^arn:[a-z-]+:secretsmanager:[a-z0-9-]+:[0-9]{12}:secret:[A-Za-z0-9/_+=.@-]+$", var.key_secret_arn))
    error_message = "Must be the full ARN of a secret."
  }
}

variable "binary_url" {
  description = "HTTPS URL of the selvedge binary for x86-64"
  type        = string

  validation {
    condition     = can(regex("^https://[A-Za-z0-9._~:/?&=%+-]+$", var.binary_url))
    error_message = "Must be an HTTPS URL without quotes or spaces."
  }
}

variable "binary_sha256" {
  description = "SHA-256 of the binary"
  type        = string

  validation {
    condition     = can(regex("^[0-9a-f]{64}$", var.binary_sha256))
    error_message = "Must be 64 lowercase hexadecimal digits."
  }
}

variable "image_id" {
  description = "Amazon Linux 2023 image for x86-64 (the standard one, which includes the AWS CLI)"
  type        = string
}

variable "instance_type" {
  description = "An x86-64 instance type"
  type        = string
  default     = "c6i.large"
}
