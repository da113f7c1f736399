#!/usr/bin/env bash
# argocd-health.sh <OBJECT.json    prints the status that the script in examples/gitops/argocd-cm.yaml gives the object
set -euo pipefail
script=$(sed -n 's/^    //p' "$(dirname "$0")/../../examples/gitops/argocd-cm.yaml")
exec lua5.1 -e "obj = assert(require('dkjson').decode(io.read('*a')))
print((function() $script end)().status)"
