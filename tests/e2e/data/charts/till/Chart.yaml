apiVersion: v2
name: till
version: 0.0.0
