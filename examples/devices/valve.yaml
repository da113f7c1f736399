# A profile and a device that Kubernetes owns: both are created in the EdgeX of the pool harbor.
apiVersion: iot.openyurt.io/v1alpha1
kind: DeviceProfile
metadata:
  name: valve
spec:
  nodePool: harbor
  managed: true
  deviceResources:
    - name: Opening
      description: How far the valve is open
      isHidden: false
      properties: {valueType: Uint8, readWrite: RW, units: "%", defaultValue: "0"}
---
apiVersion: iot.openyurt.io/v1alpha1
kind: Device
metadata:
  name: main-valve
  labels:
    yurt-iot-dock/edgex-object.name: Main-Valve # its name in EdgeX; by default, metadata.name
spec:
  nodePool: harbor
  managed: true
  notify: false
  serviceName: device-virtual
  profileName: valve
  protocols:
    other: {Address: main-valve}
  deviceProperties:
    Opening: {name: Opening, desiredValue: "75"}
