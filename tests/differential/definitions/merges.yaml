# Every way in which apply merges, in two versions.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
spec:
  group: $GROUP
  scope: Namespaced
  names: {plural: merges, kind: Merge}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: &subresources
      status: {}
      scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas}
    schema: &schema
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              replicas: {type: integer}
              mode: {type: string, default: plain}
              note: {type: string, nullable: true}
              list: {type: array, items: {type: string}}
              set: {type: array, items: {type: string}, x-kubernetes-list-type: set}
              map: {type: object, additionalProperties: {type: string}}
              atomic: {type: object, additionalProperties: {type: string}, x-kubernetes-map-type: atomic}
              free: {type: object, x-kubernetes-preserve-unknown-fields: true}
              ports:
                type: array
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [port, protocol]
                items:
                  type: object
                  required: [port]
                  properties:
                    port: {type: integer}
                    protocol: {type: string, default: TCP}
                    name: {type: string}
          status:
            type: object
            properties:
              replicas: {type: integer}
              phase: {type: string}
  - {name: v2, served: true, storage: false, subresources: *subresources, schema: *schema}
