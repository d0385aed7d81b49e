apiVersion: v2
name: selvedge-portal
description: Portals that present private web applications to browsers
# scripts/dist replaces both with the version of the program.
version: 0.0.0
appVersion: dev
kubeVersion: ">=1.30.0-0"
