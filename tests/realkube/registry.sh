#!/usr/bin/env bash
# registry.sh DIR    prints the path of docker-registry; if it is not on PATH, unpacks Debian's package to DIR/bin first
# The package is not installed, because that would start a registry that listens on every address.
set -euo pipefail
command -v docker-registry && exit
mkdir -p "$1/bin"
program=$(cd "$1/bin" && pwd)/docker-registry
exec 9<"$0"
flock 9
if [ ! -x "$program" ]; then
  scratch=$(mktemp -d)
  trap 'rm -rf "$scratch"' EXIT
  cd "$scratch"
  sudo=; [ "$(id -u)" = 0 ] || sudo=sudo
  { apt-get download -qq docker-registry || { $sudo apt-get update -qq && apt-get download -qq docker-registry; }; } >&2
  dpkg-deb -x docker-registry_*.deb package
  mv package/usr/bin/docker-registry "$program"
fi
echo "$program"
