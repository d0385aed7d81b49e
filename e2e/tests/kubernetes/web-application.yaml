# The published Service at the portal, with a path that needs no browser to sign in.
kind: WebApplication
name: wiki
hostname: wiki.apps.example.com
portal_group: partners
segment: wiki.docs.prod.k8s.example.com
port: 80
open_paths:
  - {path: /index.html, from: [198.51.100.0/24, 10.244.0.0/24]}
---
kind: Policy
name: open-wiki
allow: {anonymous: true, segment_groups: [prod-services]}
