# What the examples for Azure refer to.
variable "subnet_id" { default = "/subscriptions/0/resourceGroups/site/providers/Microsoft.Network/virtualNetworks/site/subnets/selvedge" }
variable "workload_route_table_id" { default = "/subscriptions/0/resourceGroups/site/providers/Microsoft.Network/routeTables/workloads" }
variable "key_vault_id" { default = "/subscriptions/0/resourceGroups/site/providers/Microsoft.KeyVault/vaults/site" }
variable "ssh_public_key" { default = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHfD/wROpD7HXCJM0VEXCnfiGB0+w3l3DxZT4xxn1UOQ test" }
