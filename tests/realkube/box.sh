#!/usr/bin/env bash
# box.sh DIR BIN  - makes a node of node.sh, booted with KUBELET=none, a machine on which kubeadm may run.
# Run it on the node after each boot. It keeps the node's changes to /etc and /usr in DIR/overlay, installs kubeadm and the
# kubelet's service from BIN, and starts the enabled services. Under the name systemctl, it controls them.
set -euo pipefail
UNITS=/etc/systemd/system ENABLED=/etc/systemd/system/box.wants

if [ "${0##*/}" != systemctl ]; then
  D=${1:?usage: box.sh DIR BIN} BIN=$2
  [[ /var/lib -ef $D/lib && -e /run/containerd.pid ]] || { echo "box.sh must run on a node of node.sh" >&2; exit 2; }
  for top in etc usr; do
    mkdir -p "$D"/overlay{,-work}/$top
    mount -t overlay -o "lowerdir=/$top,upperdir=$D/overlay/$top,workdir=$D/overlay-work/$top" overlay "/$top"
  done
  [ -d $ENABLED ] || { rm -rf /etc/kubernetes; mkdir -p $ENABLED; }
  rm -f /etc/resolv.conf; echo nameserver 127.0.0.1 >/etc/resolv.conf
  install "$0" /usr/local/bin/systemctl
  ln -sf "$BIN"/{kubeadm,kubelet} /usr/local/bin
  cat >$UNITS/kubelet.service <<K
EnvironmentFile=/var/lib/kubelet/kubeadm-flags.env
ExecStart=kubelet --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf \
  --config=/var/lib/kubelet/config.yaml --cgroup-root=$(sed -n 's/^cgroupRoot: //p' "$D/kubelet.yaml") \$KUBELET_KUBEADM_ARGS
K
  for unit in "$ENABLED"/*; do [ ! -e "$unit" ] || /usr/local/bin/systemctl start "${unit##*/}"; done
  exit
fi

UNIT=${*: -1}; UNIT=${UNIT%.service}.service; LOCK=/run/$UNIT.lock
# The service's processes hold the lock, and the file has their process group.
stop() { flock -n "$LOCK" true || { kill -- "-$(cat "$LOCK")"; flock "$LOCK" true; }; }
start() {
  exec 9>>"$LOCK"; flock -n 9 || return 0
  setsid bash -c "while :; do $(sed -n 's/^EnvironmentFile=/. /p; s/^ExecStart=//p' "$UNITS/$UNIT"); sleep 1; done" \
    </dev/null >>"/var/log/$UNIT.log" 2>&1 &
  echo $! >"$LOCK"
}
case $1 in
  daemon-reload) ;;
  cat|status) cat "$UNITS/$UNIT" ;;
  enable) touch "$ENABLED/$UNIT" ;;
  disable) rm -f "$ENABLED/$UNIT"; [ "$2" != --now ] || stop ;;
  is-enabled) [ -e "$ENABLED/$UNIT" ] ;;
  is-active) ! flock -n "$LOCK" true && echo active ;;
  start|stop) "$1" ;;
  restart) stop; start ;;
  *) echo "box.sh has no systemctl $1" >&2; exit 2 ;;
esac
