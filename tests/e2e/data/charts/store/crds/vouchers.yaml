apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: vouchers.store.example.com}
spec:
  group: store.example.com
  scope: Namespaced
  names: {plural: vouchers, kind: Voucher, shortNames: [vo]}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          percent: {type: integer, description: The discount.}
