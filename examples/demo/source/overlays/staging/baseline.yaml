# For the clusters with the label stage=staging. Edit it in the data directory's demo-repository, and commit.
apiVersion: v1
kind: ConfigMap
metadata:
  name: baseline
  namespace: default
data:
  logLevel: debug
  timeout: 10s
