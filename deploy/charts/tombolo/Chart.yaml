apiVersion: v2
name: tombolo
description: Tombolo's hub, search and node pools
version: 0.7.0
appVersion: 0.7.0
kubeVersion: '>=1.30.0-0'
