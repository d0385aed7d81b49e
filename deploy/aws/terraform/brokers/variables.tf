variable "name" {
  description = "Public DNS name of the cluster. Each broker is BROKER.NAME"
  type        = string

  validation {
    condition     = can(regex("^[a-z0-9-]+(\\.[a-z0-9-]+)+$", var.name))
    error_message = "Must be a DNS name in lowercase."
  }
}

variable "zone_id" {
  description = "The public Route 53 zone that contains the name"
  type        = string
}

variable "brokers" {
  description = "The brokers by name, usually three in three regions"
  type = map(object({
    availability_zone = string
    instance_type     = optional(string)
    disk_gib          = optional(number, 100)
  }))

  validation {
    condition = length(var.brokers) >= 3 && alltrue([
      for name, broker in var.brokers : can(regex("^[a-z0-9][a-z0-9-]*$", name)) && can(regex("^[a-z-]+-[0-9]+[a-z]$", broker.availability_zone))
    ])
    error_message = "Must be at least three brokers, with names such as fra-1 and zones such as eu-central-1a."
  }
}

variable "first_broker" {
  description = "The broker that creates the cluster, unless it exists"
  type        = string
}

variable "owner" {
  description = "User name of the owner's account"
  type        = string
  default     = "owner"

  validation {
    condition     = can(regex("^[A-Za-z0-9][A-Za-z0-9@._+-]*$", var.owner))
    error_message = "Must be a user name or e-mail address."
  }
}

variable "acme_directory" {
  description = "ACME directory of the CA for the web certificate, whose terms of service you accept"
  type        = string
  default     = "https://acme-v02.api.letsencrypt.org/directory"
}

variable "architecture" {
  description = "amd64 or arm64, with m6i.large or m6g.large as the default instance type. Existing instances cannot change it"
  type        = string
  default     = "amd64"

  validation {
    condition     = contains(["amd64", "arm64"], var.architecture)
    error_message = "Must be amd64 or arm64."
  }
}

variable "binary_url" {
  description = "HTTPS URL of the selvedge binary for that architecture"
  type        = string
}

variable "binary_sha256" {
  description = "SHA-256 of the binary"
  type        = string
}
