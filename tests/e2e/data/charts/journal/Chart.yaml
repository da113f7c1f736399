apiVersion: v2
name: journal
version: 1.0.0
