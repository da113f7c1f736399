apiVersion: v2
name: tombolo-agent
description: Joins a cluster to a Tombolo hub
version: 0.7.0
appVersion: 0.7.0
