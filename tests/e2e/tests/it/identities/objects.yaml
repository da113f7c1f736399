apiVersion: v1
kind: List
items:
  - {apiVersion: v1, kind: Namespace, metadata: {name: shop}}
  - {apiVersion: v1, kind: Node, metadata: {name: mine}}
  - {apiVersion: v1, kind: ServiceAccount, metadata: {name: robot, namespace: shop}}
  - {apiVersion: v1, kind: ServiceAccount, metadata: {name: other, namespace: shop}}
  - {apiVersion: v1, kind: Secret, metadata: {name: leash, namespace: shop}}
  - apiVersion: v1
    kind: Secret
    metadata: {name: lasting, namespace: shop, annotations: {kubernetes.io/service-account.name: robot}}
    type: kubernetes.io/service-account-token
  - apiVersion: v1
    kind: Secret
    metadata: {name: bootstrap-token-abcdef, namespace: kube-system}
    type: bootstrap.kubernetes.io/token
    stringData:
      token-id: abcdef
      token-secret: 0123456789abcdef
      usage-bootstrap-authentication: "true"
      auth-extra-groups: system:bootstrappers:b,system:bootstrappers:a,system:bootstrappers:b
  - apiVersion: v1
    kind: Pod
    metadata: {name: mine, namespace: shop}
    spec:
      nodeName: mine
      serviceAccountName: robot
      imagePullSecrets: [{name: pull}]
      resourceClaims: [{name: a, resourceClaimName: gpu}]
      initContainers: [{name: a, image: a, envFrom: [{configMapRef: {name: map}}]}]
      containers: [{name: b, image: b, env: [{name: A, valueFrom: {secretKeyRef: {name: env, key: a}}}]}]
      volumes:
        - {name: a, secret: {secretName: mounted}}
        - {name: b, projected: {sources: [{secret: {name: projected}}]}}
        - {name: c, persistentVolumeClaim: {claimName: data}}
        - name: scratch
          ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1}}}}}
  - apiVersion: v1
    kind: Pod
    metadata: {name: other, namespace: shop}
    spec: {nodeName: other, serviceAccountName: other, imagePullSecrets: [{name: other}], containers: [{name: a, image: a}]}
  - apiVersion: v1
    kind: Pod
    metadata: {name: homeless, namespace: shop}
    spec: {nodeName: none, serviceAccountName: robot, containers: [{name: a, image: a}]}
  - apiVersion: v1
    kind: PersistentVolume
    metadata: {name: mine}
    spec:
      accessModes: [ReadWriteOnce]
      capacity: {storage: 1}
      claimRef: {namespace: shop, name: data}
      csi:
        driver: a.example.com
        volumeHandle: a
        nodeStageSecretRef: {namespace: default, name: stage}
        controllerPublishSecretRef: {namespace: default, name: controller}
  - apiVersion: v1
    kind: PersistentVolume
    metadata: {name: other}
    spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1}, claimRef: {namespace: default, name: data}, hostPath: {path: /a}}
  - apiVersion: storage.k8s.io/v1
    kind: VolumeAttachment
    metadata: {name: mine}
    spec: {nodeName: mine, attacher: a.example.com, source: {persistentVolumeName: mine}}
  - apiVersion: resource.k8s.io/v1
    kind: ResourceSlice
    metadata: {name: mine}
    spec: {nodeName: mine, driver: a.example.com, pool: {name: a, generation: 1, resourceSliceCount: 1}}
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRole
    metadata: {name: granter}
    rules:
      - {apiGroups: [rbac.authorization.k8s.io], resources: ["*"], verbs: [create, patch]}
      - {apiGroups: [""], resources: [pods], verbs: [get]}
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRoleBinding
    metadata: {name: granter}
    roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: granter}
    subjects: [{kind: ServiceAccount, name: robot, namespace: shop}]
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRole
    metadata: {name: actor}
    rules: [{apiGroups: [""], resources: [users], resourceNames: [ann], verbs: [impersonate]}]
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRoleBinding
    metadata: {name: actor}
    roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: actor}
    subjects: [{kind: Group, name: "system:bootstrappers"}]
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: RoleBinding
    metadata: {name: owner, namespace: shop}
    roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
    subjects: [{kind: User, name: "system:bootstrap:abcdef"}]
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: RoleBinding
    metadata: {name: dangling, namespace: shop}
    roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: none}
    subjects: [{kind: User, name: ann}]
