#!/usr/bin/env bash
# serve-chart.sh [PORT]    serves the chart in cache/ as versions 1.2.3 and 1.2.4 on 127.0.0.1:PORT (default 8879)
# Needs python3 and helm, or the program that HELM names.
set -euo pipefail
chart=$(dirname "$0")/cache
helm=${HELM:-helm}
repository=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$repository"' EXIT
for version in 1.2.3 1.2.4; do
  "$helm" package "$chart" --version $version --destination "$repository" >/dev/null
done
"$helm" repo index "$repository"
python3 -u -m http.server --bind 127.0.0.1 --directory "$repository" "${1:-8879}" &
wait $!
