# For the clusters with the label stage=production. Edit it in the data directory's demo-repository, and commit.
apiVersion: v1
kind: ConfigMap
metadata:
  name: baseline
  namespace: default
data:
  logLevel: info
  timeout: 10s
