# See docs/how-to/deploy-on-azure.md.

module "machines" {
  source = "../scale-set"

  name                = var.name
  resource_group_name = var.resource_group_name
  location            = var.location
  subnet_id           = var.subnet_id
  token_secret_id     = var.token_secret_id
  ssh_public_key      = var.ssh_public_key
  binary_url          = var.binary_url
  binary_sha256       = var.binary_sha256
  size                = var.size
  vm_size             = var.vm_size
  availability_zones  = var.availability_zones
  settings            = { ROLE = "connector", ALLOW = jsonencode(var.allow) }
}
