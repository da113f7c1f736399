#!/usr/bin/env bash
# Serves each chart in charts/ as versions 1.0.0 and 1.1.0 on 127.0.0.1:8880. Needs python3 and helm.
set -euo pipefail
repository=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$repository"' EXIT
for version in 1.0.0 1.1.0; do
  helm package "$(dirname "$0")"/charts/* --version $version --destination "$repository" >/dev/null
done
helm repo index "$repository"
python3 -u -m http.server --bind 127.0.0.1 --directory "$repository" 8880 &
wait $!
