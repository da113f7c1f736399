#!/usr/bin/env bash
# unpack.sh DIR NAME    unpacks the programs of Debian's package NAME to DIR/bin, unless NAME is on PATH, and prints its path
# The package is not installed, because that would start a server that listens on every address.
set -euo pipefail
command -v "$2" && exit
mkdir -p "$1/bin"
program=$(cd "$1/bin" && pwd)/$2
exec 9<"$0"
flock 9
if [ ! -x "$program" ]; then
  scratch=$(mktemp -d)
  trap 'rm -rf "$scratch"' EXIT
  cd "$scratch"
  sudo=; [ "$(id -u)" = 0 ] || sudo=sudo
  { apt-get download -qq "$2" || { $sudo apt-get update -qq && apt-get download -qq "$2"; }; } >&2
  dpkg-deb -x "$2"_*.deb package
  mv package/usr/*bin/* "${program%/*}"
fi
echo "$program"
