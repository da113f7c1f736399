apiVersion: v1
kind: ServiceAccount
automountServiceAccountToken: false
secrets: [{name: a, namespace: other, kind: Secret}, {name: b}]
imagePullSecrets: [{name: registry}]
---
apiVersion: v1
kind: ServiceAccount
metadata: {annotations: {kubernetes.io/enforce-mountable-secrets: "true"}}
