apiVersion: v1
kind: PodTemplate
template:
  metadata: {labels: {app: web}, annotations: {note: a}}
  spec:
    serviceAccount: web
    runtimeClassName: sandbox
    priorityClassName: high
    preemptionPolicy: Never
    overhead: {cpu: 100m}
    hostNetwork: true
    containers: [{name: web, image: nginx, ports: [{containerPort: 80}], resources: {limits: {cpu: "1"}}}]
---
apiVersion: v1
kind: PodTemplate
template:
  spec:
    containers: [{name: web, image: nginx}]
    volumes:
      - {name: a, nfs: {server: nfs.local, path: /a}}
      - {name: b, iscsi: {targetPortal: "10.0.0.1:3260", iqn: "iqn.2001-04.com.example:a", lun: 1, initiatorName: eui.0123456789abcdef}}
      - {name: c, fc: {targetWWNs: [500a0982991b8dc5], lun: 2}}
      - {name: d, rbd: {monitors: ["10.0.0.1:6789"], image: a}}
      - {name: e, cephfs: {monitors: ["10.0.0.1:6789"]}}
      - {name: f, glusterfs: {endpoints: gluster, path: a}}
      - {name: g, gitRepo: {repository: example.com/a.git, directory: a}}
      - {name: h, flexVolume: {driver: example/lvm, options: {size: 1g}}}
      - {name: i, flocker: {datasetName: a}}
      - {name: j, quobyte: {registry: "registry:7861", volume: a, tenant: a}}
---
apiVersion: v1
kind: PodTemplate
template:
  spec:
    containers: [{name: web, image: nginx}]
    volumes:
      - {name: a, gcePersistentDisk: {pdName: a, partition: 1}}
      - {name: b, awsElasticBlockStore: {volumeID: a, partition: 1}}
      - {name: c, azureDisk: {diskName: a, diskURI: "https://example.com/a.vhd"}}
      - {name: d, azureFile: {secretName: a, shareName: a}}
      - {name: e, cinder: {volumeID: a, secretRef: {name: a}}}
      - {name: f, vsphereVolume: {volumePath: a}}
      - {name: g, photonPersistentDisk: {pdID: a}}
      - {name: h, portworxVolume: {volumeID: a}}
      - {name: i, scaleIO: {gateway: "https://example.com", system: a, volumeName: a, secretRef: {name: a}}}
      - {name: j, storageos: {volumeName: a, volumeNamespace: a, secretRef: {name: a}}}
      - {name: k, configMap: {name: a, defaultMode: 256}}
