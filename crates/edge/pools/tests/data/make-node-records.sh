#!/usr/bin/env bash
# make-node-records.sh PROGRAM
# Prints NodePools, Nodes and the records that a released PROGRAM makes of them, for `tests/it/membership.rs`. Needs kubectl.
set -euo pipefail
program=$(realpath "$1")
cd "$(mktemp -d)"
export TOMBOLO_DATA_DIR=$PWD/data KUBECONFIG=$PWD/data/kubeconfig
"$program" up --members 0 --without search --without console --listen 127.0.0.1:21443 >log 2>&1 &
trap 'kill $! 2>/dev/null; wait; rm -r "$PWD"' EXIT
until [ -s "$KUBECONFIG" ] && kubectl get nodepools >/dev/null 2>&1; do kill -0 $!; sleep 1; done

pool() { echo "--- {apiVersion: apps.openyurt.io/v1beta2, kind: NodePool, metadata: {name: $1}, spec: {type: Edge, $2}}"; }
node() { # name pool labels annotations
  echo "--- {apiVersion: v1, kind: Node, metadata: {name: $1, annotations: {$4},"
  echo "  labels: {apps.openyurt.io/nodepool: $2, openyurt.io/is-edge-worker: 'true', $3}}}"
}
{
  pool shop "labels: {site: shop}, annotations: {apps.openyurt.io/binding: 'true'}"
  pool plant ''
  node till shop 'topology.kubernetes.io/zone: shop' 'node.openyurt.io/autonomy-duration: 168h'
  node press plant "topology.kubernetes.io/zone: eu-west-1a, edge.tombolo.io/skip-proxy-upgrade: 'true'" \
    "node.beta.openyurt.io/autonomy: 'true', edge.tombolo.io/proxy-image: 'example.com/tombolo-node:0.5.0'"
  node "$(printf 'long.%.0s' {1..50})end" plant '' ''
} | sed 's/^--- /---\n/' | kubectl create -f - >&2

records=(get configmaps -n kube-system -l edge.tombolo.io/node-membership)
until [ "$(kubectl "${records[@]}" -o name | wc -l)" = 3 ]; do sleep 1; done
kubectl wait -n kube-system configmap edge-node-till --for='jsonpath={.data.binding}=true' >&2
kubectl get nodepools,nodes -o yaml
echo ---
kubectl "${records[@]}" -o yaml
