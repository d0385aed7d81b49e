variable "workload_cidrs" {
  description = "Networks of the workloads that may send packets to the gateways"
  type        = list(string)

  validation {
    condition     = length(var.workload_cidrs) > 0 && alltrue([for item in var.workload_cidrs : can(cidrnetmask(item))])
    error_message = "Must be IPv4 networks."
  }
}

variable "route_table_ids" {
  description = "Route tables of the workloads' subnets, not that of the gateways' subnet"
  type        = list(string)

  validation {
    condition     = alltrue([for item in var.route_table_ids : can(regex("^/subscriptions/.+/routeTables/[^/]+$", item))])
    error_message = "Must be resource IDs of route tables."
  }
}

variable "pool" {
  description = "Network of the synthetic addresses"
  type        = string
  default     = "100.127.0.0/16"

  validation {
    condition     = can(cidrnetmask(var.pool)) && endswith(var.pool, ".0.0/16")
    error_message = "Must be an IPv4 network of size /16."
  }
}

variable "routes" {
  description = "Further networks to route to the gateways: those of applications, or 0.0.0.0/0 for internet egress"
  type        = set(string)
  default     = []

  validation {
    condition     = alltrue([for item in var.routes : can(cidrnetmask(item))])
    error_message = "Must be IPv4 networks."
  }
}

variable "dns_zones" {
  description = "DNS zones that a new DNS Private Resolver forwards to the gateways; empty if you forward them yourself"
  type        = set(string)
}

variable "resolver_cidr" {
  description = "A free /28 of the VNet for the resolver's subnet; without dns_zones, the network of your own forwarders"
  type        = string

  validation {
    condition     = can(cidrnetmask(var.resolver_cidr))
    error_message = "Must be an IPv4 network."
  }
}

variable "name" {
  description = "Name of the resources, and prefix of the machines' names"
  type        = string
  default     = "selvedge-gateway"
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
  description = "Subnet of the gateways, with a NAT gateway or another route to the internet"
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
  description = "Number of gateways"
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
