variable "vpc_id" {
  description = "The VPC"
  type        = string
}

variable "subnet_ids" {
  description = "Private subnets with a route to the brokers and to AWS APIs"
  type        = list(string)
}

variable "size" {
  description = "Number of connectors"
  type        = number
  default     = 2

  validation {
    condition     = var.size >= 1 && var.size <= 100
    error_message = "Must be between 1 and 100."
  }
}

variable "application_cidr" {
  description = "Network that the security group lets the connectors reach"
  type        = string

  validation {
    condition     = can(regex("^([0-9]{1,3}\\.){3}[0-9]{1,3}/[0-9]{1,2}$", var.application_cidr))
    error_message = "Must be an IPv4 network."
  }
}

variable "allow" {
  description = "The connectors' allow list: networks with optional ports, such as 10.20.0.0/24:8080"
  type        = list(string)

  validation {
    condition     = length(var.allow) > 0 && alltrue([for item in var.allow : can(regex("^[0-9./:-]+$", item))])
    error_message = "Must be IPv4 networks with optional ports."
  }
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
  description = "ARN of the Secrets Manager secret that holds the provisioning key as plain text. Create the key with --ephemeral, so that replaced instances leave the list of connectors"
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
