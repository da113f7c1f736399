apiVersion: apps/v1
kind: ControllerRevision
revision: 1
data: {spec: {replicas: 1}}
---
apiVersion: apps/v1
kind: ControllerRevision
data: {kind: DaemonSet}
