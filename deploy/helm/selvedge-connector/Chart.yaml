apiVersion: v2
name: selvedge-connector
description: Connectors for the applications in a Kubernetes cluster, and a controller that publishes its Services
# scripts/dist replaces both with the version of the program.
version: 0.0.0
appVersion: dev
kubeVersion: ">=1.30.0-0"
