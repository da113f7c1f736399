#!/usr/bin/env bash
# images.sh DIR [NAME ROOTFS_DIR ENTRYPOINT_JSON]...
# Makes image archives without any registry: DIR/images/NAME.tar (docker-archive; `ctr images import` takes it).
# Always: localhost/pause:1 (static C) and localhost/busybox:1 (Debian's busybox-static, all applets linked).
# Extra triples make localhost/NAME:1 from a folder, e.g. images.sh DIR agent ./rootfs '["/agent"]'
# These run as the user RUN_AS, if that is set.
set -euo pipefail
DIR=${1:?usage: images.sh DIR}; shift
mkdir -p "$DIR/images"; DIR=$(cd "$DIR" && pwd); W=$(mktemp -d); trap 'rm -rf "$W"' EXIT
pack() { # name rootfs entrypoint-json cmd-json
  local w=$W/pack-$1 id; mkdir -p "$w"
  tar --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner -C "$2" -cf "$w/layer.tar" .
  id=$(sha256sum "$w/layer.tar" | cut -d' ' -f1)
  printf '{"architecture":"%s","os":"linux","created":"1970-01-01T00:00:00Z","config":{"User":"%s","Env":["PATH=/bin:/sbin:/usr/bin:/usr/sbin"],"Entrypoint":%s,"Cmd":%s},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]},"history":[{"created":"1970-01-01T00:00:00Z"}]}' \
    "$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')" "${IMAGE_USER:-}" "$3" "$4" "$id" >"$w/config.json"
  printf '[{"Config":"config.json","RepoTags":["localhost/%s:1"],"Layers":["layer.tar"]}]' "$1" >"$w/manifest.json"
  tar --sort=name --mtime=@0 --owner=0 --group=0 -C "$w" -cf "$DIR/images/$1.tar" manifest.json config.json layer.tar
  echo "$DIR/images/$1.tar localhost/$1:1 $(stat -c %s "$DIR/images/$1.tar") bytes"
}
mkdir -p "$W/pause"
cat >"$W/pause.c" <<'C'
#include <signal.h>
#include <sys/wait.h>
#include <unistd.h>
static void quit(int s) { (void)s; _exit(0); }
static void reap(int s) { (void)s; while (waitpid(-1, 0, WNOHANG) > 0); }
int main(void) { signal(SIGINT, quit); signal(SIGTERM, quit); signal(SIGCHLD, reap); for (;;) pause(); }
C
gcc -Os -static -s -o "$W/pause/pause" "$W/pause.c"
pack pause "$W/pause" '["/pause"]' null
mkdir -p "$W/bb"/{bin,sbin,usr/bin,usr/sbin,etc,tmp,proc,sys,dev,var/run,www}; chmod 1777 "$W/bb/tmp"
cp "$(command -v busybox)" "$W/bb/bin/busybox"
busybox --list | grep -vx busybox | (cd "$W/bb/bin" && python3 -c 'import os, sys; [os.symlink("/bin/busybox", it) for it in sys.stdin.read().split()]')
echo 'root:x:0:0:root:/:/bin/sh' >"$W/bb/etc/passwd"; echo 'root:x:0:' >"$W/bb/etc/group"
pack busybox "$W/bb" null '["sh"]'
while [ $# -ge 3 ]; do IMAGE_USER=${RUN_AS:-} pack "$1" "$2" "$3" null; shift 3; done
