apiVersion: v2
name: tombolo
description: Tombolo's hub, search and node pools
version: 0.5.0
appVersion: 0.5.0
kubeVersion: '>=1.30.0-0'
