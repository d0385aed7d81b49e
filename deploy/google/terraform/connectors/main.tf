# See docs/how-to/deploy-on-google-cloud.md.

terraform {
  required_version = ">= 1.5"

  required_providers {
    google = {
      source  = "hashicorp/google"
      version = "~> 7.0"
    }
  }
}

data "google_compute_subnetwork" "this" {
  project = coalesce(var.network_project, var.project)
  region  = var.region
  name    = var.subnet
}

resource "google_service_account" "this" {
  project    = var.project
  account_id = var.name
}

resource "google_secret_manager_secret_iam_member" "read_token" {
  project   = split("/", var.token_secret_id)[1]
  secret_id = split("/", var.token_secret_id)[3]
  role      = "roles/secretmanager.secretAccessor"
  member    = "serviceAccount:${google_service_account.this.email}"
}

# Connectors only dial out, but the default network admits SSH and all internal traffic.
resource "google_compute_firewall" "deny_inbound" {
  project                 = data.google_compute_subnetwork.this.project
  name                    = "${var.name}-deny-inbound"
  network                 = data.google_compute_subnetwork.this.network
  priority                = 900
  source_ranges           = ["0.0.0.0/0"]
  target_service_accounts = [google_service_account.this.email]

  deny {
    protocol = "all"
  }
}

module "boot" {
  source = "../../../boot"

  binary_url    = var.binary_url
  binary_sha256 = var.binary_sha256
  settings = {
    CLOUD        = "google"
    ROLE         = "connector"
    ALLOW        = jsonencode(var.allow)
    TOKEN_SECRET = "https://secretmanager.googleapis.com/v1/${var.token_secret_id}/versions/latest:access"
    IDENTITY_URL = "http://metadata.google.internal/computeMetadata/v1/instance/service-accounts/default/token"
  }
}

resource "google_compute_region_instance_template" "this" {
  project                 = var.project
  region                  = var.region
  name_prefix             = "${var.name}-"
  machine_type            = var.machine_type
  metadata_startup_script = module.boot.script
  metadata                = { block-project-ssh-keys = "true" }

  disk {
    source_image = "debian-cloud/debian-12"
  }

  network_interface {
    subnetwork = data.google_compute_subnetwork.this.self_link
  }

  service_account {
    email  = google_service_account.this.email
    scopes = ["cloud-platform"]
  }

  shielded_instance_config {
    enable_secure_boot = true
  }

  lifecycle {
    create_before_destroy = true
  }
}

resource "google_compute_region_instance_group_manager" "this" {
  project            = var.project
  region             = var.region
  name               = var.name
  base_instance_name = var.name
  target_size        = var.size

  version {
    instance_template = google_compute_region_instance_template.this.self_link
  }

  depends_on = [google_secret_manager_secret_iam_member.read_token, google_compute_firewall.deny_inbound]
}
