apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: pots.$NAME.example.com}
spec:
  group: $NAME.example.com
  scope: Namespaced
  names: {plural: pots, kind: Pot, shortNames: [pt], categories: [kitchen]}
  versions:
  - name: v1
    served: true
    storage: true
    subresources:
      status: {}
      scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size, labelSelectorPath: .status.selector}
    additionalPrinterColumns: [{name: Size, type: integer, format: int32, jsonPath: .spec.size, priority: 1}]
    selectableFields: [{jsonPath: .spec.size}]
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            required: [size]
            x-kubernetes-validations:
            - {rule: self.size < 9, messageExpression: "'too large'", fieldPath: .size, reason: FieldValueForbidden}
            properties:
              size: {type: integer, minimum: 1, default: 2}
              lids:
                type: array
                maxItems: 3
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [name]
                items:
                  type: object
                  required: [name]
                  properties: {name: {type: string, pattern: "^[a-z]+$"}}
                  x-kubernetes-validations: [{rule: self == oldSelf, message: immutable}]
status:
  storedVersions: [v1]
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: pots.$NAME.example.com}
spec:
  group: $NAME.example.com
  scope: Namespaced
  names: {plural: pots, singular: pot, kind: Pot, listKind: Pots}
  conversion:
    strategy: Webhook
    webhook:
      conversionReviewVersions: [v1, v1beta1]
      clientConfig: {service: {namespace: default, name: pots, path: /convert}}
  versions:
  - name: v1
    served: false
    storage: false
    deprecated: true
    deprecationWarning: use v2
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
  - name: v2
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        oneOf: [{required: [port]}, {required: [inner]}]
        properties:
          metadata: {type: object, properties: {name: {type: string, maxLength: 9}}}
          port: {x-kubernetes-int-or-string: true, anyOf: [{type: integer}, {type: string}]}
          inner: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
          marks: {type: object, x-kubernetes-map-type: atomic, additionalProperties: {type: string, nullable: true}}
status:
  storedVersions: [v2]
