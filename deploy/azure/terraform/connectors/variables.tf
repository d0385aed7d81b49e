variable "allow" {
  description = "The connectors' allow list: networks with optional ports, such as 10.20.0.0/24:8080"
  type        = list(string)

  validation {
    condition     = length(var.allow) > 0
    error_message = "Must name at least one network."
  }
}

variable "name" {
  description = "Name of the resources, and prefix of the machines' names"
  type        = string
  default     = "selvedge-connector"
}

variable "resource_group_name" {
  description = "Resource group for the new resources"
  type        = string
}

variable "location" {
  description = "Azure region of the VNet"
  type        = string
}

variable "subnet_id" {
  description = "Subnet of the connectors, with a NAT gateway or another route to the internet"
  type        = string
}

variable "token_secret_id" {
  description = "Resource ID of the Key Vault secret that holds the join token, without a version"
  type        = string

  validation {
    condition     = can(regex("^/subscriptions/.+/vaults/[^/]+/secrets/[^/]+$", var.token_secret_id))
    error_message = "Must look like /subscriptions/.../vaults/VAULT/secrets/NAME."
  }
}

variable "ssh_public_key" {
  description = "Public key of the user azureuser. Azure requires one, although SSH is closed"
  type        = string
}

variable "binary_url" {
  description = "HTTPS URL of the selvedge binary for x86-64"
  type        = string
}

variable "binary_sha256" {
  description = "SHA-256 of the binary"
  type        = string
}

variable "size" {
  description = "Number of connectors"
  type        = number
  default     = 2
}

variable "vm_size" {
  description = "An x86-64 VM size"
  type        = string
  default     = "Standard_D2s_v5"
}

variable "availability_zones" {
  description = "Zones to spread the machines over; empty in a region without zones"
  type        = list(string)
  default     = ["1", "2", "3"]
}
