apiVersion: v2
name: certs
description: Stands in for an operator with a CRD
version: 1.0.0
