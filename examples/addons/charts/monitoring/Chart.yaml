apiVersion: v2
name: monitoring
description: Stands in for a metrics agent
version: 1.0.0
