#!/usr/bin/env bash
# own-network.sh COMMAND...   runs it in a network of its own, where the address of every pod of kwok is this machine.
# Needs Linux with user namespaces, and `ip`.
set -euo pipefail
exec unshare --map-root-user --net sh -c 'ip link set lo up && ip route add local 10.78.0.0/16 dev lo && exec "$@"' sh "$@"
