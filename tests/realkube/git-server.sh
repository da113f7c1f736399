#!/usr/bin/env bash
# git-server.sh install     unpacks Debian's lighttpd and sshd; installing them would start services
# git-server.sh DIR HTTP_PORT [HTTPS_PORT [SSH_PORT]]     serves the bare repositories in DIR/repos until it is ended:
#   http://127.0.0.1:PORT/NAME.git                 to anybody
#   https://127.0.0.1:PORT/NAME.git                to deploy or x-access-token, with s3cr3t-word; the CA is DIR/ca.crt
#   ssh://USER@127.0.0.1:PORT/DIR/repos/NAME.git   to DIR/identity and DIR/identity-protected (s3cr3t-word); see DIR/known_hosts
# A restart keeps the keys. SSH needs user namespaces.
set -euo pipefail
tools=$(realpath -m "${TOMBOLO_REALKUBE:-$(dirname "$0")/../../target/realkube}/bin/git-server")
if [ "${1:-}" = install ]; then
  exec 9<"$0"
  flock 9
  [ ! -d "$tools" ] || exit 0
  rm -rf "$tools.new"; mkdir -p "$tools.new"; cd "$tools.new"
  packages=(lighttpd lighttpd-mod-openssl openssh-server)
  sudo=; [ "$(id -u)" = 0 ] || sudo=sudo
  apt-get download -qq "${packages[@]}" || { $sudo apt-get update -qq && apt-get download -qq "${packages[@]}"; }
  for package in *.deb; do dpkg-deb -x "$package" .; done
  exec mv "$tools.new" "$tools"
fi
http=${2:?usage: git-server.sh install | DIR HTTP_PORT [HTTPS_PORT [SSH_PORT]]} https=${3:-} ssh=${4:-}
[ -d "$tools" ] || { echo "run $0 install first" >&2; exit 1; }
mkdir -p "$1/repos"; cd "$1"
secret=s3cr3t-word

start() { # name, what it logs once it listens, command...
  : >"$1.log"
  # The server ends with this script, even if that is killed.
  setpriv --pdeathsig TERM "${@:3}" >>"$1.log" 2>&1 &
  until grep -q "$2" "$1.log"; do
    kill -0 $! 2>/dev/null || { cat "$1.log" >&2; exit 1; }
    sleep 0.05
  done
}

cat >lighttpd.conf <<END
server.modules = ("mod_auth", "mod_authn_file", "mod_alias", "mod_setenv", "mod_cgi", "mod_openssl")
server.bind = "127.0.0.1"
server.port = $http
server.document-root = "$PWD/repos"
server.upload-dirs = ("$PWD")
alias.url = ("/" => "$(git --exec-path)/git-http-backend/")
cgi.assign = ("" => "")
setenv.set-environment = ("GIT_PROJECT_ROOT" => "$PWD/repos", "GIT_HTTP_EXPORT_ALL" => "1")
END
if [ -n "$https" ]; then
  certificate() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=git-$1" -keyout "$1.key" -out "$1.crt" "${@:2}"; }
  if [ ! -f server.crt ]; then
    certificate ca
    certificate server -CA ca.crt -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE
  fi
  printf '%s\n' {deploy,x-access-token}:$secret >users
  cat >>lighttpd.conf <<END
\$SERVER["socket"] == "127.0.0.1:$https" {
  ssl.engine = "enable"
  ssl.pemfile = "$PWD/server.crt"
  ssl.privkey = "$PWD/server.key"
  auth.backend = "plain"
  auth.backend.plain.userfile = "$PWD/users"
  auth.require = ("/" => ("method" => "basic", "realm" => "git", "require" => "valid-user"))
}
END
fi
start lighttpd 'server started' "$tools/usr/sbin/lighttpd" -D -f lighttpd.conf -m "$tools/usr/lib/lighttpd"

if [ -n "$ssh" ]; then
  key() { [ -f "$1" ] || ssh-keygen -q -t ed25519 -a 1 -C '' -f "$1" -N "${2:-}"; }
  key host-key; key identity; key identity-protected $secret
  echo "[127.0.0.1]:$ssh $(cut -d' ' -f1,2 host-key.pub)" >known_hosts
  cat >sshd.conf <<END
ListenAddress 127.0.0.1:$ssh
HostKey "$PWD/host-key"
AuthorizedKeysFile identity.pub identity-protected.pub
AuthenticationMethods publickey
AcceptEnv GIT_PROTOCOL
DisableForwarding yes
StrictModes no
PidFile none
END
  # As root, sshd needs a system account and /run/sshd. So it sees the caller as an ordinary user whose home is DIR.
  echo "$(id -un):x:1000:1000::$PWD:$(command -v git-shell)" >passwd
  echo "$(id -un):*:::::::" >shadow
  start sshd 'Server listening' unshare --map-root-user --mount sh -c \
    'mount --bind passwd /etc/passwd && mount --bind shadow /etc/shadow && exec "$@"' sh \
    unshare --map-user=1000 --map-group=1000 setpriv --pdeathsig TERM "$tools/usr/sbin/sshd" -D -e -f "$PWD/sshd.conf"
fi
echo "git server ready"
wait -n
