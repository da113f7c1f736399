apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
value: 1000
description: Batch work
preemptionPolicy: Never
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
value: -5
