# Renders a machine's boot script. The modules for each cloud use this one.

variable "binary_url" {
  description = "HTTPS URL of the selvedge binary for the machine's architecture"
  type        = string

  validation {
    condition     = startswith(var.binary_url, "https://")
    error_message = "Must be an HTTPS URL."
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

variable "settings" {
  description = "Variables of boot.sh. They are not secret: every program on the machine can read them"
  type        = map(string)
}

locals {
  settings = merge(var.settings, { BINARY_URL = var.binary_url, BINARY_SHA256 = var.binary_sha256 })
}

output "script" {
  description = "The script, to be run as root"
  value = join("\n", concat(
    ["#!/bin/bash"],
    [for name, value in local.settings : "${name}='${replace(value, "'", "'\\''")}'"],
    # Git on Windows may have changed the line endings.
    [replace(file("${path.module}/boot.sh"), "\r", "")],
  ))
}
