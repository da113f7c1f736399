// Nothing is built from these: tests/e2e/tests/it/definitions.rs reads their CustomResourceDefinitions.
module definitions

go 1.24

require (
	github.com/cert-manager/cert-manager v1.19.1
	sigs.k8s.io/cluster-api v1.11.1
)
