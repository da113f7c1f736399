# The scrape jobs of alerts.yaml. Beside this file, put the token of the account in rbac.yaml, and the hub's CA.
global:
  scrape_interval: 30s
  scrape_timeout: 25s
  evaluation_interval: 15s
rule_files: [alerts.yaml]
scrape_configs:
- <<: &search
    # The hub's API server.
    static_configs: [{targets: ["127.0.0.1:8443"]}]
    scheme: https
    metrics_path: /apis/clusterpedia.io/v1beta1/collectionresources/any
    authorization: {credentials_file: token}
    tls_config: {ca_file: ca.crt}
  job_name: search/pods-crash-looping
  params: {groups: ["*"], format: [prometheus], countBy: ["cluster,namespace,name"], q: ["kind:pod. status:CrashLoopBackOff"]}
- <<: *search
  job_name: search/pods-without-image
  params: {groups: ["*"], format: [prometheus], countBy: ["cluster,namespace,name"], q: ["kind:pod. status:ErrImagePull,ImagePullBackOff,InvalidImageName"]}
- <<: *search
  job_name: search/pods-not-ready
  params: {groups: ["*"], format: [prometheus], countBy: ["cluster,namespace,name"], q: ["kind:pod. -status.phase:Succeeded,Failed -status:SchedulingGated -status.conditions[type=Ready].status:True"]}
- <<: *search
  job_name: search/deployments-unavailable
  params: {groups: ["*"], format: [prometheus], countBy: ["cluster,namespace,name"], q: ["kind:deployment.apps status.unavailableReplicas:>0"]}
- <<: *search
  job_name: search/deployments-stalled
  params: {groups: ["*"], format: [prometheus], countBy: ["cluster,namespace,name"], q: ["kind:deployment.apps status.conditions[type=Progressing].status:False"]}
- <<: *search
  job_name: search/statefulsets-not-ready
  params: {groups: ["*"], format: [prometheus], countBy: ["cluster,namespace,name"], q: ["kind:statefulset.apps is:unhealthy"]}
- <<: *search
  job_name: search/daemonsets-unavailable
  params: {groups: ["*"], format: [prometheus], countBy: ["cluster,namespace,name"], q: ["kind:daemonset.apps status.numberUnavailable:>0"]}
- <<: *search
  job_name: search/jobs-failed
  params: {groups: ["*"], format: [prometheus], countBy: ["cluster,namespace,name"], q: ["kind:job.batch status.conditions[type=Failed].status:True"]}
- <<: *search
  job_name: search/nodes-not-ready
  params: {groups: ["*"], format: [prometheus], countBy: ["cluster,name"], q: ["kind:node. -status.conditions[type=Ready].status:True"]}
- <<: *search
  job_name: search/nodes-under-pressure
  params: {groups: ["*"], format: [prometheus], countBy: ["cluster,name"], q: ["kind:node. status.conditions[type=*Pressure].status:True"]}
