output "service_account" {
  description = "Service account of the connectors, as a source in the firewall rules of applications"
  value       = google_service_account.this.email
}
