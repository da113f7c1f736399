image: valkey/valkey:8
replicas: 1
maxMemory: 64mb
