apiVersion: v2
name: cache
description: The shop's cache
version: 1.2.3
