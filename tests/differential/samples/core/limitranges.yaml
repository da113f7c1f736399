apiVersion: v1
kind: LimitRange
spec:
  limits:
  - type: Container
    min: {cpu: 100m, memory: 1Mi}
    max: {cpu: "2", example.com/gpu: "2"}
    default: {cpu: "1"}
    defaultRequest: {cpu: 500m, example.com/gpu: "2"}
    maxLimitRequestRatio: {cpu: "4"}
  - {type: Pod, max: {memory: 1Gi, hugepages-2Mi: 4Mi}}
---
apiVersion: v1
kind: LimitRange
spec:
  limits:
  - {type: PersistentVolumeClaim, min: {storage: 1Gi}}
  - {type: example.com/image, max: {storage: 1Gi}, default: {storage: 1Mi}}
