variable "allow" {
  description = "The connectors' allow list: networks with optional ports, such as 10.20.0.0/24:8080"
  type        = list(string)

  validation {
    condition     = length(var.allow) > 0
    error_message = "Must name at least one network."
  }
}

variable "name" {
  description = "Name of the resources, and prefix of the machines' names; unique in the project"
  type        = string
  default     = "selvedge-connector"
}

variable "project" {
  description = "ID of the project for the machines"
  type        = string
}

variable "region" {
  description = "Region of the subnet"
  type        = string
}

variable "subnet" {
  description = "Name of a subnet with Cloud NAT or another route to the internet"
  type        = string
}

variable "network_project" {
  description = "ID of the host project of a Shared VPC"
  type        = string
  default     = null
}

variable "token_secret_id" {
  description = "The Secret Manager secret that holds the join token"
  type        = string

  validation {
    condition     = can(regex("^projects/[^/]+/secrets/[^/]+$", var.token_secret_id))
    error_message = "Must look like projects/PROJECT/secrets/NAME."
  }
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

variable "machine_type" {
  description = "An x86-64 machine type"
  type        = string
  default     = "e2-standard-2"
}
