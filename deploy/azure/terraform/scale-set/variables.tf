# The calling modules describe these.
variable "name" { type = string }
variable "resource_group_name" { type = string }
variable "location" { type = string }
variable "subnet_id" { type = string }
variable "token_secret_id" { type = string }
variable "ssh_public_key" { type = string }
variable "binary_url" { type = string }
variable "binary_sha256" { type = string }
variable "size" { type = number }
variable "vm_size" { type = string }
variable "availability_zones" { type = list(string) }

variable "settings" {
  description = "ROLE, and that role's variables of the boot script"
  type        = map(string)
}

variable "inbound" {
  description = "Permitted inbound traffic, from a network or service tag"
  type        = list(object({ source = string, port = string }))
  default     = []
}

variable "backend_pool_ids" {
  description = "Load balancer pools that the machines belong to"
  type        = list(string)
  default     = []
}
