# Containers.
apiVersion: v1
kind: Pod
metadata:
  labels: {app: web}
  annotations: {controller.kubernetes.io/pod-deletion-cost: "5"}
spec:
  nodeName: node-1
  activeDeadlineSeconds: 600
  terminationGracePeriodSeconds: 300
  restartPolicy: OnFailure
  initContainers:
    - {name: setup, image: busybox, resources: {limits: {cpu: 500m}}}
    - {name: proxy, image: "example.com:5000/proxy:1", restartPolicy: Always, startupProbe: {grpc: {port: 9000}}}
  containers:
    - name: web
      image: nginx:1.27
      ports: [{name: http, containerPort: 80, hostPort: 8080}, {containerPort: 53, protocol: UDP}]
      env:
        - {name: MODE, value: fast}
        - {name: APP, valueFrom: {fieldRef: {fieldPath: "metadata.labels['app']"}}}
        - {name: CPU, valueFrom: {resourceFieldRef: {resource: limits.cpu, divisor: 1m}}}
        - {name: KEY, valueFrom: {secretKeyRef: {name: keys, key: a.key}}}
      envFrom: [{prefix: X_, configMapRef: {name: settings}}]
      resources: {requests: {cpu: 100m}, limits: {cpu: "1", memory: 64Mi, hugepages-2Mi: 4Mi, example.com/gpu: "1"}}
      resizePolicy: [{resourceName: memory, restartPolicy: RestartContainer}]
      livenessProbe: {httpGet: {port: http, httpHeaders: [{name: X-Probe, value: live}]}, terminationGracePeriodSeconds: 5}
      readinessProbe: {tcpSocket: {port: 80}, successThreshold: 2}
      lifecycle: {postStart: {exec: {command: [touch, /up]}}, preStop: {sleep: {seconds: 5}}}
status:
  phase: Running
  observedGeneration: 1
  hostIP: 10.0.0.1
  hostIPs: [{ip: 10.0.0.1}]
  podIPs: [{ip: 10.1.0.7}, {ip: "fd00::7"}]
  conditions: [{type: Ready, status: "True", observedGeneration: 1}]
  initContainerStatuses: [{name: setup, state: {terminated: {exitCode: 0}}}]
  containerStatuses:
    - {name: web, ready: true, state: {running: {}}, resources: {}, user: {linux: {uid: 1, gid: 1, supplementalGroups: [2]}}}
---
# Scheduling.
apiVersion: v1
kind: Pod
metadata:
  labels: {app: web, tenant: a}
spec:
  schedulingGates: [{name: example.com/queue}]
  readinessGates: [{conditionType: example.com/balanced}]
  nodeSelector: {beta.kubernetes.io/os: linux}
  tolerations: [{key: spot, value: "yes", effect: NoSchedule}, {operator: Exists, effect: NoExecute, tolerationSeconds: 9}]
  affinity:
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms:
          - matchExpressions: [{key: cores, operator: Gt, values: ["4"]}]
            matchFields: [{key: metadata.name, operator: NotIn, values: [node-2]}]
      preferredDuringSchedulingIgnoredDuringExecution:
        - {weight: 5, preference: {matchExpressions: [{key: disk, operator: In, values: [ssd]}]}}
    podAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - {topologyKey: zone, namespaces: [data], labelSelector: {matchLabels: {app: db}}, matchLabelKeys: [tenant]}
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - {weight: 9, podAffinityTerm: {topologyKey: rack, labelSelector: {}, namespaceSelector: {}, mismatchLabelKeys: [tenant]}}
  topologySpreadConstraints:
    - {maxSkew: 1, minDomains: 2, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, nodeTaintsPolicy: Honor,
       labelSelector: {matchExpressions: [{key: app, operator: Exists}]}, matchLabelKeys: [tenant]}
  resources: {limits: {cpu: "2", memory: 1Gi}}
  resourceClaims: [{name: gpu, resourceClaimTemplateName: gpus}]
  containers: [{name: web, image: nginx, resources: {limits: {cpu: "1"}, claims: [{name: gpu, request: big}]}}]
status:
  nominatedNodeName: node-1
  resourceClaimStatuses: [{name: gpu, resourceClaimName: gpu-1}]
---
# Security and name resolution.
apiVersion: v1
kind: Pod
metadata:
  annotations:
    container.apparmor.security.beta.kubernetes.io/web: localhost/strict
    seccomp.security.alpha.kubernetes.io/pod: localhost/strict.json
spec:
  os: {name: linux}
  hostUsers: false
  shareProcessNamespace: true
  hostname: web
  subdomain: site
  hostAliases: [{ip: 10.0.0.9, hostnames: [db.local]}]
  dnsPolicy: None
  dnsConfig: {nameservers: [10.0.0.10], searches: [_tcp.example.com.], options: [{name: ndots, value: "2"}]}
  imagePullSecrets: [{name: registry}]
  securityContext:
    runAsUser: 1000
    fsGroup: 2000
    fsGroupChangePolicy: Always
    supplementalGroups: [3000]
    sysctls: [{name: net.core.somaxconn, value: "1024"}]
    seccompProfile: {type: Localhost, localhostProfile: strict.json}
    appArmorProfile: {type: RuntimeDefault}
  containers:
    - name: web
      image: nginx:latest
      securityContext: {allowPrivilegeEscalation: false, privileged: false, procMount: Unmasked, capabilities: {add: [NET_ADMIN]}}
---
# Windows.
apiVersion: v1
kind: Pod
spec:
  os: {name: windows}
  hostNetwork: true
  securityContext: {windowsOptions: {hostProcess: true, runAsUserName: 'NT AUTHORITY\SYSTEM', gmsaCredentialSpecName: gmsa}}
  containers: [{name: web, image: "iis:1", ports: [{containerPort: 80}], securityContext: {windowsOptions: {hostProcess: true}}}]
---
# Volumes; the rarer sources are among the samples of PodTemplates.
apiVersion: v1
kind: Pod
spec:
  containers:
    - name: web
      image: nginx:1.27
      volumeMounts:
        - {name: scratch, mountPath: /tmp, subPath: web, mountPropagation: HostToContainer}
        - {name: host, mountPath: /logs, readOnly: true, recursiveReadOnly: Enabled, subPathExpr: $(APP)}
      volumeDevices: [{name: data, devicePath: /dev/data}]
  volumes:
    - {name: scratch, emptyDir: {sizeLimit: 1Gi}}
    - {name: host, hostPath: {path: /var/log, type: Directory}}
    - {name: data, persistentVolumeClaim: {claimName: data}}
    - {name: keys, secret: {secretName: keys, items: [{key: a, path: a.key, mode: 256}]}}
    - {name: own, downwardAPI: {items: [{path: memory, resourceFieldRef: {containerName: web, resource: limits.memory}}]}}
    - {name: driver, csi: {driver: csi.example.com, nodePublishSecretRef: {name: keys}}}
    - name: all
      projected:
        sources:
          - configMap: {name: settings, items: [{key: a, path: a}]}
          - downwardAPI: {items: [{path: labels, fieldRef: {fieldPath: metadata.labels}}]}
          - serviceAccountToken: {path: token, expirationSeconds: 600}
    - name: cache
      ephemeral:
        volumeClaimTemplate:
          metadata: {labels: {app: web}}
          spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
