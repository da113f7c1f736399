apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
driverName: disk.example.com
parameters: {iops: "500", tier: gold}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
driverName: example.com/Disk
parameters: {tier: silver}
