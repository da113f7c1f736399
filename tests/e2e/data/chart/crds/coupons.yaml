# Its group sorts behind "shadow", which has coupons too: `kubectl get coupons` must find these.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: coupons.shop.example.com}
spec:
  group: shop.example.com
  scope: Namespaced
  names: {plural: coupons, kind: Coupon}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          percent: {type: integer, default: 10}
