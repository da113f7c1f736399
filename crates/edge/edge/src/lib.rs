//! The edge proxy: serves a node's Kubernetes clients whether or not the cloud is reachable.
