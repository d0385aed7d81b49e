apiVersion: v2
name: selvedge-broker
description: Selvedge's brokers, which form a cluster by themselves or join one
# scripts/dist replaces both with the version of the program.
version: 0.0.0
appVersion: dev
kubeVersion: ">=1.30.0-0"
