#!/usr/bin/env bash
# postgres.sh find             print the folder of PostgreSQL's programs; fail if there is none
# postgres.sh install          install Debian's PostgreSQL unless one is found
# postgres.sh up PORT DIR      start a server on 127.0.0.1:PORT with its data in DIR, and print its URL
# postgres.sh down PORT DIR    stop it; `crash` stops it without a checkpoint
# For tests only: the user and the password are "postgres", and nothing is synced to disk.
# If DIR holds server.crt and server.key at the first start, the server also speaks TLS.
# Inside `node.sh site`, SITE_ADDRESS is a further address to listen on, for pods.
set -euo pipefail

find_programs() {
  local initdb
  initdb=$(command -v initdb || printf '%s\n' /usr/lib/postgresql/*/bin/initdb | sort -V | tail -1)
  [ -x "$initdb" ] && dirname "$initdb"
}

install() {
  local sudo=; [ "$(id -u)" = 0 ] || sudo=sudo
  $sudo apt-get update -qq
  $sudo env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends postgresql-common
  # Keeps the package from creating and starting a server of its own.
  $sudo sed -i 's/^#\? *create_main_cluster.*/create_main_cluster = false/' /etc/postgresql-common/createcluster.conf
  $sudo env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends postgresql
}

# PostgreSQL refuses to run as root.
run() { if [ "$(id -u)" = 0 ]; then runuser -u postgres -- "$@"; else "$@"; fi; }

case ${1:-}:$# in
  find:1) find_programs; exit ;;
  install:1) (flock 9; find_programs || install) 9<"$0" >&2; exit ;;
  up:3 | down:3 | crash:3) ;;
  *) sed -n 2,7p "$0" >&2; exit 2 ;;
esac

bin=$(find_programs) || { echo "PostgreSQL is not installed: run $0 install" >&2; exit 1; }
port=$2
mkdir -p "$3"
dir=$(cd "$3" && pwd)
cd /
case $1 in
  up)
    if [ ! -f "$dir/data/PG_VERSION" ]; then
      echo postgres >"$dir/password"
      [ "$(id -u)" != 0 ] || chown -R postgres "$dir"
      run "$bin/initdb" -D "$dir/data" -U postgres -A scram-sha-256 --pwfile="$dir/password" -E UTF8 --locale=C --no-sync >/dev/null
      printf '%s\n' "listen_addresses = '127.0.0.1${SITE_ADDRESS:+,$SITE_ADDRESS}'" "unix_socket_directories = ''" "fsync = off" "max_connections = 500" \
        >>"$dir/data/postgresql.conf"
      [ -z "${SITE_ADDRESS:-}" ] || echo "host all all $SITE_ADDRESS/16 scram-sha-256" >>"$dir/data/pg_hba.conf"
      if [ -f "$dir/server.key" ]; then
        chmod 600 "$dir/server.key"
        printf '%s\n' "ssl = on" "ssl_cert_file = '$dir/server.crt'" "ssl_key_file = '$dir/server.key'" >>"$dir/data/postgresql.conf"
      fi
    fi
    run "$bin/pg_ctl" -D "$dir/data" status >/dev/null ||
      run "$bin/pg_ctl" -D "$dir/data" -w -t 120 -l "$dir/log" -o "-p $port" start >/dev/null ||
      { tail "$dir/log" >&2; exit 1; }
    echo "postgres://postgres:postgres@127.0.0.1:$port/postgres?sslmode=disable" ;;
  down | crash)
    mode=fast; [ "$1" = down ] || mode=immediate
    [ ! -f "$dir/data/postmaster.pid" ] || run "$bin/pg_ctl" -D "$dir/data" -m $mode -w stop >/dev/null ;;
esac
