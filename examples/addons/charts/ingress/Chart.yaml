apiVersion: v2
name: ingress
description: Stands in for an ingress controller
version: 1.0.0
