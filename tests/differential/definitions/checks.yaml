# Every way in which a schema checks and fills in values, in two versions that differ.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
spec:
  group: $GROUP
  scope: Namespaced
  names: {plural: checks, kind: Check}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema:
        type: object
        required: [spec]
        x-kubernetes-validations: [{rule: "!has(self.status) || self.status.count <= self.spec.most"}]
        properties:
          metadata: {type: object, properties: {name: {type: string, maxLength: 50}}}
          spec:
            type: object
            x-kubernetes-validations:
            - {rule: self.least <= self.most, fieldPath: .least, messageExpression: "'more than %d'.format([self.most])"}
            - {rule: "!has(oldSelf.word) || has(self.word)", reason: FieldValueRequired, message: required once set}
            properties: &fields
              least: {type: integer, format: int32, minimum: 0}
              most: {type: integer, default: 10, maximum: 100, exclusiveMaximum: true, multipleOf: 2}
              share: {type: number, minimum: 0.5, nullable: true}
              word: {type: string, minLength: 2, maxLength: 12, pattern: "^[a-z]+$"}
              mode: {type: string, enum: [fast, slow], default: slow}
              at: {type: string, format: date-time}
              every: {type: string, format: duration, x-kubernetes-validations: [{rule: "self >= duration('1s')"}]}
              address: {type: string, format: ipv4}
              host: {type: string, format: hostname}
              label: {type: string, format: k8s-short-name}
              link: {type: string, format: uri}
              key: {type: string, format: byte}
              port: {x-kubernetes-int-or-string: true}
              tags: {type: array, minItems: 1, maxItems: 3, x-kubernetes-list-type: set, items: {type: string}}
              limits:
                type: object
                minProperties: 1
                maxProperties: 3
                additionalProperties: {type: integer, x-kubernetes-validations: [{rule: self >= oldSelf}]}
              source:
                type: object
                oneOf: [{required: [file]}, {required: [url]}]
                properties: {file: {type: string}, url: {type: string, not: {maxLength: 0}}}
              inner: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
          status: &status
            type: object
            properties: {count: {type: integer, default: 0, minimum: 0}}
  - name: v1beta1
    served: true
    storage: false
    deprecated: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties: {<<: *fields, most: {type: integer}, word: {type: string}, mode: {type: string}}
          status: *status
