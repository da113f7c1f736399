# One Deployment in each warehouse. The harbor runs three pods; the airport tries a newer image.
apiVersion: apps.openyurt.io/v1beta1
kind: YurtAppSet
metadata:
  name: web
spec:
  nodepoolSelector:
    matchLabels:
      example.com/site: warehouse
  workload:
    workloadTemplate:
      deploymentTemplate:
        spec:
          replicas: 1
          selector:
            matchLabels:
              app: web
          template:
            metadata:
              labels:
                app: web
            spec:
              containers:
                - name: web
                  image: nginx:1.27
    workloadTweaks:
      - pools: [harbor]
        tweaks:
          replicas: 3
      - pools: [airport]
        tweaks:
          containerImages:
            - name: web
              targetImage: nginx:1.28
          patches:
            - operation: add
              path: /spec/template/spec/containers/0/env
              value:
                - name: SITE
                  value: "{{nodepool-name}}"
