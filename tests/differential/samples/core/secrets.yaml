apiVersion: v1
kind: Secret
data: {a: Yg==, empty: ""}
stringData: {a: c, d: e}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/basic-auth
immutable: true
data: {username: YQ==}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/dockerconfigjson
stringData: {.dockerconfigjson: '{"auths":{}}'}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
data: {tls.crt: YQ==, tls.key: YQ==}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/ssh-auth
data: {ssh-privatekey: YQ==}
