#!/usr/bin/env bash
# mysql.sh find             print the server's program: $TOMBOLO_MYSQLD, or else MariaDB's; fail if there is none
# mysql.sh install          install Debian's MariaDB, without a service, unless a server is found
# mysql.sh up PORT DIR      start a server on 127.0.0.1:PORT and DIR/socket with its data in DIR, and print its DSN
# mysql.sh crash PORT DIR   kill it
# mysql.sh sql PORT DIR SQL run statements, and print their rows
# For tests only: the user and the password are "tombolo", and commits are not synced to disk.
# If DIR holds server.crt and server.key, the server also speaks TLS.
set -euo pipefail
PATH=$PATH:/usr/sbin

find_server() { command -v mariadb >/dev/null && command -v "${TOMBOLO_MYSQLD:-mariadbd}"; }

install() {
  local sudo=; [ "$(id -u)" = 0 ] || sudo=sudo
  $sudo apt-get update -qq
  $sudo env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends mariadb-server-core mariadb-client-core procps
  find_server
}

case ${1:-}:$# in
  find:1) find_server; exit ;;
  install:1) (flock 9; find_server || install) 9<"$0" >&2; exit ;;
  up:3 | crash:3 | sql:4) ;;
  *) sed -n 2,8p "$0" >&2; exit 2 ;;
esac

server=$(find_server) || { echo "MySQL is not installed: run $0 install" >&2; exit 1; }
port=$2
mkdir -p "$3"
dir=$(cd "$3" && pwd)
sql() { mariadb --no-defaults --socket="$dir/socket" -utombolo -ptombolo --skip-ssl --batch --skip-column-names -e "$1"; }
# A killed server stays a zombie where nothing reaps it.
is_running() { ps -o stat= -p "$1" | grep -qv Z; }

case $1 in
  up)
    options=(--no-defaults --user="$(id -un)" --datadir="$dir/data" --tmpdir="$dir" --log-error="$dir/log" --skip-log-bin
      --innodb-flush-log-at-trx-commit=2 --innodb-flush-method=nosync --innodb-doublewrite=0 --innodb-use-native-aio=0
      --innodb-file-per-table=0 --performance-schema=0)
    if "$server" --version | grep -q MariaDB; then
      options+=(--innodb-log-file-size=32M --debug-no-sync)
      # The system tables, without a test database.
      [ -d "$dir/data" ] || mariadb-install-db "${options[@]}" --skip-test-db --skip-name-resolve >"$dir/log" 2>&1
    else
      options+=(--mysqlx=0 --auto-generate-certs=0 --innodb-redo-log-capacity=32M)
      [ -d "$dir/data" ] || "$server" "${options[@]}" --initialize-insecure
    fi || { tail "$dir/log" >&2; exit 1; }
    [ ! -f "$dir/server.key" ] || options+=(--ssl-cert="$dir/server.crt" --ssl-key="$dir/server.key")
    printf '%s\n' "CREATE USER IF NOT EXISTS tombolo@localhost IDENTIFIED BY 'tombolo', tombolo@'%' IDENTIFIED BY 'tombolo';" \
      "GRANT ALL ON *.* TO tombolo@localhost, tombolo@'%' WITH GRANT OPTION;" >"$dir/init.sql"
    "$server" "${options[@]}" --bind-address=127.0.0.1 --port="$port" --socket="$dir/socket" --pid-file="$dir/pid" \
      --skip-name-resolve --max-connections=500 --init-file="$dir/init.sql" </dev/null >>"$dir/log" 2>&1 &
    pid=$!
    until sql "DO 1" 2>/dev/null; do
      if ! is_running $pid || [ $SECONDS -gt 120 ]; then kill -KILL $pid; tail "$dir/log" >&2; exit 1; fi
      sleep 0.05
    done
    echo "tombolo:tombolo@tcp(127.0.0.1:$port)/" ;;
  crash)
    [ -f "$dir/pid" ] || exit 0
    pid=$(cat "$dir/pid")
    rm "$dir/pid"
    kill -KILL "$pid"
    while is_running "$pid"; do sleep 0.02; done ;;
  sql) sql "$4" ;;
esac
