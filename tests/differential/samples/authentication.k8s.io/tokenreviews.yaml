apiVersion: authentication.k8s.io/v1
kind: TokenReview
spec: {token: abcdef.0123456789abcdef}
---
apiVersion: authentication.k8s.io/v1
kind: TokenReview
spec: {token: a.b.c, audiences: [vault]}
