# EdgeX 3.1 and `tombolo iot` in two pools of examples/edge/pools.yaml.
apiVersion: iot.openyurt.io/v1beta1
kind: PlatformAdmin
metadata:
  name: edgex
spec:
  version: napa
  nodepools: [harbor, airport]
  components:
    - name: edgex-device-virtual
