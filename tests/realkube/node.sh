#!/usr/bin/env bash
# A real node: containerd, kubelet and kube-proxy in network, mount and PID namespaces of their own. Needs root.
#   node.sh site COMMAND...            runs COMMAND in namespaces where nodes can be added; all end with it
#   node.sh boot NAME IDX DIR CP_DIR   runs a node until it is killed, which is a power cut. Inside a site only.
#                                      IDX 1..20: address 10.77.0.(100+IDX), pods 10.77.(100+IDX).0/24
#   node.sh cut|restore NAME IDX DIR   packets to and from the node vanish, or pass again; this outlasts a reboot
#   node.sh offline|online NAME IDX DIR  the same for the control plane alone: the node still reaches the other nodes
#   node.sh clean NAME IDX DIR         removes its cgroups, after it was killed
#   node.sh prepare|cgroups NAME IDX DIR  for machine.sh: creates its link and cgroups, or lists the cgroups
# DIR is the node's disk: its /var/lib is DIR/lib, its logs are DIR/*.log. It may not be below /var/lib or /run.
#   env BIN, IMAGES         the folders of kubelet and kube-proxy, and of the image archives to import
#   env KUBELET_SERVER      where the kubelet finds the API server (default: the control plane)
#   env KUBELET_YAML        further lines of its configuration
#   env KUBELET_FLAGS       further flags; so is DIR/kubelet.flags, which is read whenever the kubelet starts
#   env PROXY_KUBECONFIG    kube-proxy's (default: the administrator's), or "none" for no kube-proxy
#   env CNI=none            no pod network: a DaemonSet brings the routes, and writes a configuration to /run/cni-conf
set -euo pipefail
GW=10.77.0.1
hierarchies() { awk '$3=="cgroup" || $3=="cgroup2"{print $2}' /proc/mounts; }
remove_cgroups() { for g in $(hierarchies); do for top in "$g/$1"*; do [ ! -d "$top" ] || find "$top" -depth -type d -exec rmdir {} +; done; done; }
if [ "${1:-}" = site ]; then
  shift
  unset HTTPS_PROXY https_proxy HTTP_PROXY http_proxy # nothing outside can be reached
  # Mounts and links end with the namespaces, but cgroups do not.
  export SITE_CGROUP=realkube-$$-$RANDOM
  trap 'remove_cgroups "$SITE_CGROUP-"' EXIT
  trap : INT TERM # wait for the site to end first
  # The shell stays, as process 1, to reap orphans.
  # shellcheck disable=SC2016
  setpriv --pdeathsig KILL unshare --net --mount --pid --fork --mount-proc --kill-child bash -ec '
    mount -t tmpfs tmpfs /run; touch /run/realkube-site
    ip link set lo up
    # EdgeX listens in the ephemeral range, where any client, even in TIME_WAIT, could have its ports.
    echo 59880-59882 >/proc/sys/net/ipv4/ip_local_reserved_ports
    ip link add rk0 address 02:00:0a:4d:00:01 type bridge; ip addr add "$0/24" dev rk0; ip link set rk0 up
    [ ! -d /proc/sys/net/ipv6 ] || ip addr add fd77::1/64 dev rk0 nodad
    ADVERTISE=${ADVERTISE:-$0} "$@"; exit' "$GW" "$@"
  exit
fi
[ $# -ge 4 ] || { sed -n 2,16p "$0"; exit 2; }
CMD=$1 NAME=$2 IDX=$3 D=$4 C=${5:-}
NS=rk-$NAME VETH=rkv$IDX CG=${SITE_CGROUP:-}-$NAME.node
IP=10.77.0.$((100+IDX)) POD=10.77.$((100+IDX)).0/24
[ -e /run/realkube-site ] || { echo "node.sh $CMD changes the network: run it inside 'node.sh site'" >&2; exit 2; }

# Off the bridge the carrier stays, so nobody is told.
plug() { if [ -e "$D/cut" ]; then ip link set "$VETH" nomaster; else ip link set "$VETH" master rk0; fi; }

prepare() {
  ip link del "$VETH" 2>/dev/null || true; ip netns del "$NS" 2>/dev/null || true
  ip netns add "$NS"
  ip link add "$VETH" type veth peer name eth0 address "$(printf '02:00:0a:4d:01:%02x' "$IDX")" netns "$NS"
  plug; ip link set "$VETH" up
  # Two kubelets under one root would remove each other's pods.
  for g in $(hierarchies); do
    mkdir -p "$g/$CG"
    [ ! -f "$g/cpuset.cpus" ] || { cat "$g/cpuset.cpus" >"$g/$CG/cpuset.cpus"; cat "$g/cpuset.mems" >"$g/$CG/cpuset.mems"; }
  done
}

boot() {
  mkdir -p "$D"/{lib,log,cni,pki,static-pods}; touch "$D/kubelet.flags" "$D/resolv.conf"
  prepare
  [ "${CNI:-}" = none ] || ip route replace "$POD" via "$IP" dev rk0
  { echo "link set lo up"; echo "addr add $IP/24 dev eth0"; echo "link set eth0 up"; echo "route add default via $GW"
    # A failing ARP would turn a silent link into "no route to host".
    echo "neigh add $GW lladdr 02:00:0a:4d:00:01 dev eth0 nud permanent"
    [ "${CNI:-}" = none ] || for j in $(seq 20); do [ "$j" = "$IDX" ] || echo "route add 10.77.$((100+j)).0/24 via 10.77.0.$((100+j))"; done
  } | ip -n "$NS" -batch -
  # nsenter, because "ip netns exec" mounts a new /sys over the cgroups.
  exec nsenter --net="/run/netns/$NS" unshare --mount --pid --fork --mount-proc --kill-child bash "$0" init "$NAME" "$IDX" "$D" "$C"
}

configure() {
  mkdir -p "$D/cni-bin"; ln -sf /usr/lib/cni/* "$D/cni-bin"; ln -sf "$BIN/flannel-cni" "$D/cni-bin/flannel"
  [ "${CNI:-}" = none ] || cat >"$D/cni/10-rk.conflist" <<K
{"cniVersion":"0.4.0","name":"rk","plugins":[
 {"type":"bridge","bridge":"cni0","isGateway":true,"ipMasq":false,"hairpinMode":true,
  "ipam":{"type":"host-local","ranges":[[{"subnet":"$POD"}]],"routes":[{"dst":"0.0.0.0/0"}]}},
 {"type":"portmap","capabilities":{"portMappings":true}}]}
K
  cat >"$D/containerd.toml" <<K
version = 2
disabled_plugins = ["io.containerd.snapshotter.v1.btrfs","io.containerd.snapshotter.v1.zfs","io.containerd.snapshotter.v1.devmapper","io.containerd.snapshotter.v1.aufs","io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "localhost/pause:1"
  # Without CAP_SYS_RESOURCE runc fails on negative scores.
  restrict_oom_score_adj = true
  disable_apparmor = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "$D/cni-bin"
    conf_dir = "$D/cni"
K
  [ -f "$D/pki/node.crt" ] || {
    openssl ecparam -name prime256v1 -genkey -noout -out "$D/pki/node.key"
    openssl req -new -key "$D/pki/node.key" -subj "/O=system:nodes/CN=system:node:$NAME" -out "$D/pki/node.csr"
    openssl x509 -req -in "$D/pki/node.csr" -CA "$C/pki/ca.crt" -CAkey "$C/pki/ca.key" -set_serial "$IDX" -days 3650 -out "$D/pki/node.crt" \
      -extfile <(printf 'extendedKeyUsage=clientAuth,serverAuth\nsubjectAltName=IP:%s,DNS:%s\n' "$IP" "$NAME"); }
  local url; url=$(sed -n 's/.*server: "\([^"]*\)".*/\1/p' "$C/admin.kubeconfig")
  cat >"$D/kubelet.kubeconfig" <<K
apiVersion: v1
kind: Config
clusters: [{name: c, cluster: {server: "${KUBELET_SERVER:-$url}", certificate-authority: "$C/pki/ca.crt"}}]
users: [{name: u, user: {client-certificate: "$D/pki/node.crt", client-key: "$D/pki/node.key"}}]
contexts: [{name: c, context: {cluster: c, user: u}}]
current-context: c
K
  cat >"$D/kubelet.yaml" <<K
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
address: $IP
authentication: {anonymous: {enabled: false}, webhook: {enabled: true}, x509: {clientCAFile: "$C/pki/ca.crt"}}
authorization: {mode: Webhook}
tlsCertFile: "$D/pki/node.crt"
tlsPrivateKeyFile: "$D/pki/node.key"
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
cgroupRoot: /$CG
failCgroupV1: false
failSwapOn: false
enforceNodeAllocatable: [pods]
evictionHard: {memory.available: 100Mi, nodefs.available: 100Mi, imagefs.available: 100Mi}
imageGCHighThresholdPercent: 100
clusterDomain: cluster.local
clusterDNS: [10.96.0.10]
resolvConf: "$D/resolv.conf"
staticPodPath: "$D/static-pods"
volumePluginDir: /var/lib/kubelet/volume-plugins
${KUBELET_YAML:-}
K
  cat >"$D/kube-proxy.yaml" <<K
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: iptables
hostnameOverride: $NAME
clusterCIDR: 10.77.0.0/16
bindAddress: $IP
clientConnection: {kubeconfig: "${PROXY_KUBECONFIG:-$C/admin.kubeconfig}"}
oomScoreAdj: 0
conntrack: {maxPerCore: 0, min: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 0s}
K
}

# Starts a program again whenever it ends, as systemd would. Its pid is in /run/NAME.pid.
supervise() { local name=$1; (while :; do "$name" >>"$D/$name.log" 2>&1 & echo $! >"/run/$name.pid"; wait $! || true; sleep 1; done) & }
containerd() { exec containerd -c "$D/containerd.toml" -l warn; }
kubelet() { exec "$BIN/kubelet" --config="$D/kubelet.yaml" --kubeconfig="$D/kubelet.kubeconfig" \
  --hostname-override="$NAME" --node-ip="$IP" ${KUBELET_FLAGS:-} $(cat "$D/kubelet.flags"); }
kube-proxy() { exec "$BIN/kube-proxy" --config="$D/kube-proxy.yaml"; }

init() {
  [ $$ = 1 ] || { echo "init is for boot alone" >&2; exit 2; }
  configure
  mount -t tmpfs tmpfs /run; mount --bind "$D/lib" /var/lib; mount --bind "$D/log" /var/log
  ln -s "$D/cni" /run/cni-conf
  # The kubelet sets these, and they are the whole machine's.
  for key in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys kernel/keys/root_maxbytes; do
    [ ! -e "/proc/sys/$key" ] || { cat "/proc/sys/$key" >"/run/${key##*/}"; mount --bind "/run/${key##*/}" "/proc/sys/$key"; }
  done
  echo 1 >/proc/sys/net/ipv4/ip_forward
  [ ! -d /proc/sys/net/bridge ] || echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables
  supervise containerd
  until [ -S /run/containerd/containerd.sock ] && ctr version >/dev/null 2>&1; do sleep 0.1; done
  [ -e "$D/imported" ] || for archive in "$IMAGES"/*.tar; do ctr -n k8s.io images import "$archive"; done
  touch "$D/imported"
  supervise kubelet
  [ "${PROXY_KUBECONFIG:-}" = none ] || supervise kube-proxy
  echo booted
  wait
}

case $CMD in
  boot) boot ;;
  init) init ;;
  cut) touch "$D/cut"; plug ;;
  restore) rm -f "$D/cut"; plug ;;
  offline) iptables -I INPUT -s "$IP" -j DROP; iptables -I OUTPUT -d "$IP" -j DROP ;;
  online) iptables -D INPUT -s "$IP" -j DROP; iptables -D OUTPUT -d "$IP" -j DROP ;;
  prepare) prepare ;;
  cgroups) hierarchies | sed "s,\$,/$CG," ;;
  clean) remove_cgroups "$CG" ;;
  *) exit 2 ;;
esac
