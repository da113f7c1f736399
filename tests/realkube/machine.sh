#!/usr/bin/env bash
# A machine on which kubeadm may run: Debian's systemd is its process 1, and its root is an ext4 disk of its own.
# Needs root, and runs only inside `node.sh site`. The commands cut, restore, offline and online of node.sh work on it.
#   machine.sh boot NAME IDX DIR             returns when its services have started. The first boot installs DIR/disk
#   machine.sh shell NAME IDX DIR COMMAND    runs a command of bash on it, as root
#   machine.sh power-cut NAME IDX DIR        kills it, and loses what it has not synced. Frees its loop device and cgroups
# IDX 1..50: its addresses are 10.77.0.(100+IDX) and fd77::(100+IDX), set by network.service from /etc/network.ip.
# It reads the host's /usr, except for /usr/local. Of the kernel's settings, it can write only those of its own network.
#   env SITE      the folder with bin (kubelet, kubeadm, crictl) and images. It reads them as /mnt/site and /mnt/bin
#   env SVC_CIDR  as for control-plane.sh: the machine and its pods have addresses of the same IP families
set -euo pipefail
[ $# -ge 4 ] || { sed -n 2,10p "$0"; exit 2; }
[ -e /run/realkube-site ] || { echo "machine.sh must run inside 'node.sh site'" >&2; exit 2; }
CMD=$1 NAME=$2 IDX=$3 D=$4
UNITS=etc/systemd/system

node() { bash "$(dirname "$0")/node.sh" "$1" "$NAME" "$IDX" "$D"; }
# The pid of its systemd in the site, if it runs.
systemd_pid() { [ -e "$D/pid" ] && pgrep --parent "$(cat "$D/pid")"; }
shell() { nsenter --target "$(systemd_pid)" --all --root --wd env -i HOME=/root PATH=/usr/local/bin:/usr/sbin:/usr/bin:/mnt/bin bash -c "$1"; }

install_system() {
  mkdir -p usr local/bin $UNITS/multi-user.target.wants var/{lib,log/journal,tmp} run tmp proc sys dev root mnt/{site,bin}
  chmod 1777 tmp var/tmp
  ln -s /run var/run
  ln -s usr/{bin,sbin,lib,lib64} .
  cp -a /etc/{passwd,group,alternatives,ld.so.cache,os-release,nsswitch.conf,protocols,services} etc
  echo "$NAME" >etc/hostname
  printf '127.0.0.1 localhost\n::1 localhost\n' >etc/hosts
  echo nameserver 127.0.0.1 >etc/resolv.conf
  openssl rand -hex 16 >etc/machine-id
  printf '[Journal]\nReadKMsg=no\nRateLimitBurst=0\n' >etc/systemd/journald.conf
  ln -s /lib/systemd/system/multi-user.target $UNITS/default.target
  # These manage the kernel and the hardware, which are the host's.
  for unit in systemd-{udevd,udev-trigger,sysctl,binfmt,modules-load,timesyncd,random-seed,pstore}.service \
    systemd-{remount-fs,firstboot,sysusers,logind,repart,tmpfiles-setup-dev}.service kmod-static-nodes.service \
    systemd-{udevd-control,udevd-kernel,journald-audit}.socket proc-sys-fs-binfmt_misc.{auto,}mount \
    sys-kernel-{config,debug,tracing}.mount sys-fs-fuse-connections.mount dev-hugepages.mount {getty,timers}.target; do
    ln -s /dev/null "$UNITS/$unit"
  done
}

install_network() {
  local cidrs cidr address gateway options pods addresses=() ranges=() routes=()
  IFS=, read -ra cidrs <<<"${SVC_CIDR:-10.96.0.0/16}"
  echo "link set eth0 up" >etc/network.ip
  for cidr in "${cidrs[@]}"; do
    case $cidr in
      *:*) address=fd77::$((100+IDX)) options="/64 nodad" gateway=fd77::1 pods=fd44:$IDX::/64; routes+=('{"dst": "::/0"}') ;;
      *) address=10.77.0.$((100+IDX)) options=/24 gateway=10.77.0.1 pods=10.244.$IDX.0/24; routes+=('{"dst": "0.0.0.0/0"}') ;;
    esac
    addresses+=("$address") ranges+=("[{\"subnet\": \"$pods\"}]")
    # Without the neighbor entry, a silent link would turn into "no route to host".
    cat >>etc/network.ip <<K
address add $address$options dev eth0
route add default via $gateway
neighbor add $gateway lladdr 02:00:0a:4d:00:01 dev eth0 nud permanent
K
  done
  cat >$UNITS/network.service <<K
[Unit]
Before=network.target
Wants=network.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=ip -batch /etc/network.ip
[Install]
WantedBy=multi-user.target
K
  ln -s /$UNITS/network.service $UNITS/multi-user.target.wants
  mkdir -p etc/{cni/net.d,default} opt/cni/bin
  cp /usr/lib/cni/{bridge,host-local,loopback,portmap} opt/cni/bin
  local IFS=,
  cat >etc/cni/net.d/10-pods.conflist <<K
{"cniVersion": "0.4.0", "name": "pods", "plugins": [
  {"type": "bridge", "bridge": "cni0", "isGateway": true, "hairpinMode": true,
   "ipam": {"type": "host-local", "ranges": [${ranges[*]}], "routes": [${routes[*]}]}},
  {"type": "portmap", "capabilities": {"portMappings": true}}]}
K
  # By itself, a kubelet finds only one address.
  [ ${#addresses[@]} = 1 ] || echo "KUBELET_EXTRA_ARGS=--node-ip=${addresses[*]}" >etc/default/kubelet
}

# The kubelet's service is that of Kubernetes' packages, and is not yet enabled.
install_kubernetes() {
  mkdir -p etc/{containerd,kubernetes/manifests} $UNITS/kubelet.service.d
  ln -s /mnt/bin/{kubelet,kubeadm,crictl} local/bin
  echo 'runtime-endpoint: unix:///run/containerd/containerd.sock' >etc/crictl.yaml
  ln -s /lib/systemd/system/containerd.service $UNITS/multi-user.target.wants
  cat >etc/containerd/config.toml <<K
version = 2
disabled_plugins = ["io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.zfs", "io.containerd.snapshotter.v1.devmapper",
  "io.containerd.snapshotter.v1.aufs", "io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "localhost/pause:1"
  # Without CAP_SYS_RESOURCE runc fails on negative scores.
  restrict_oom_score_adj = true
  disable_apparmor = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/opt/cni/bin"
    conf_dir = "/etc/cni/net.d"
K
  cat >$UNITS/kubelet.service <<K
[Unit]
Wants=network-online.target
After=network-online.target
[Service]
ExecStart=/usr/local/bin/kubelet
Restart=always
StartLimitInterval=0
RestartSec=10
[Install]
WantedBy=multi-user.target
K
  cat >$UNITS/kubelet.service.d/10-kubeadm.conf <<'K'
[Service]
Environment="KUBELET_KUBECONFIG_ARGS=--bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf"
Environment="KUBELET_CONFIG_ARGS=--config=/var/lib/kubelet/config.yaml"
EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env
EnvironmentFile=-/etc/default/kubelet
ExecStart=
ExecStart=/usr/local/bin/kubelet $KUBELET_KUBECONFIG_ARGS $KUBELET_CONFIG_ARGS $KUBELET_KUBEADM_ARGS $KUBELET_EXTRA_ARGS
K
}

make_disk() {
  mkdir -p "$D/root"
  (cd "$D/root"; install_system; install_network; install_kubernetes)
  mkfs.ext4 -q -m0 -d "$D/root" "$D/disk" 4G
  find "$D/root" -mindepth 1 -delete
}

boot() {
  local is_new=
  [ ! -e "$D/pid" ] || { echo "$NAME has not been powered off" >&2; exit 2; }
  [ -e "$D/disk" ] || { make_disk; is_new=1; }
  node prepare
  setsid nsenter --net="/run/netns/rk-$NAME" unshare --mount --pid --uts --ipc --fork --kill-child \
    bash "$0" enter "$NAME" "$IDX" "$D" >"$D/console.log" 2>&1 </dev/null &
  echo $! >"$D/pid"
  # Until it runs systemd, process 1 has the host's files.
  until [ "$(cat "/proc/$(systemd_pid)/comm" 2>/dev/null)" = systemd ] && shell 'test -S /run/systemd/private'; do
    kill -0 $! || { cat "$D/console.log" >&2; exit 1; }
    sleep 0.1
  done
  shell 'timeout 120 systemctl is-system-running --wait' || shell 'systemctl --failed; systemctl list-jobs'
  [ -n "$is_new" ] || return 0
  for archive in "$SITE"/images/*.tar; do shell 'ctr -n k8s.io images import -' <"$archive"; done
  shell 'sync -f /'
}

bind_read_only() { mount --bind "$1" "$2"; mount -o remount,bind,ro "$2"; }

mount_proc() {
  mount -t proc proc proc
  for key in ipv4/ip_forward ipv6/conf/all/forwarding bridge/bridge-nf-call-ip{,6}tables; do
    [ ! -e "proc/sys/net/$key" ] || echo 1 >"proc/sys/net/$key"
  done
  bind_read_only proc/sys proc/sys
  mount --bind /proc/sys/net proc/sys/net
  [ ! -e proc/sysrq-trigger ] || bind_read_only /dev/null proc/sysrq-trigger
  # The kubelet insists on writing these, and tells a reboot by the last. It gets copies.
  for key in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_maxkeys,keys/root_maxbytes,random/boot_id}; do
    [ ! -e "proc/sys/$key" ] || { cat "proc/sys/$key" >"run/.${key##*/}"; mount --bind "run/.${key##*/}" "proc/sys/$key"; }
  done
  cat /proc/sys/kernel/random/uuid >run/.boot_id
}

mount_dev() {
  mount -t tmpfs -o mode=755 tmpfs dev
  cp -a /dev/{null,zero,full,random,urandom,tty} dev
  cp -a /dev/null dev/kmsg
  touch dev/console
  mkdir dev/{pts,shm}
  mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
  ln -s pts/ptmx dev/ptmx
  mount -t tmpfs tmpfs dev/shm
}

# The host's hierarchies, each from the machine's own cgroup down.
mount_sys() {
  local mounts
  mounts=$(grep -E '^\S+ /sys/fs/cgroup\S* cgroup2? ' /proc/mounts)
  mount -t sysfs -o ro sysfs sys
  mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
  while read -r _ path type options _; do
    mkdir -p ".$path"
    mount -t "$type" -o "$options" "$type" ".$path"
  done <<<"$mounts"
}

# The disk is mounted only in the machine's mount namespace, so its loop device is freed with the last process.
init() {
  mount -o loop,noinit_itable "$D/disk" "$D/root"
  cd "$D/root"
  bind_read_only /usr usr
  mount --bind local usr/local
  bind_read_only "$SITE" mnt/site
  bind_read_only "$SITE/bin" mnt/bin
  mount -t tmpfs -o mode=755 tmpfs run
  mount_proc; mount_dev; mount_sys
  hostname "$NAME"
  mkdir -p mnt/host; pivot_root . mnt/host; cd /; umount -l /mnt/host
  mount --make-rshared /
  exec env -i container=other setpriv --bounding-set=-sys_time,-sys_module,-sys_rawio /lib/systemd/systemd
}

power_cut() {
  local pid
  if pid=$(systemd_pid); then
    # EXT4_IOC_SHUTDOWN without a flush of the journal. A machine that failed to boot may still have the host's root.
    python3 - "/proc/$pid/root" <<'P'
import fcntl, os, struct, sys
root = os.open(sys.argv[1], os.O_RDONLY)
device, LOOP_MAJOR = os.fstat(root).st_dev, 7
if os.major(device) == LOOP_MAJOR and device != os.stat("/").st_dev:
    fcntl.ioctl(root, 0x8004587D, struct.pack("I", 2))
P
    kill -KILL "$pid"
    while [ -e "/proc/$pid" ]; do sleep 0.1; done
  fi
  rm -f "$D/pid"
  while [ -n "$(losetup --associated "$D/disk")" ]; do sleep 0.1; done
  node clean
}

case $CMD:$$ in
  boot:*) boot ;;
  shell:*) shell "$5" ;;
  power-cut:*) power_cut ;;
  # The steps of process 1. A cgroup namespace has its root where the process is when it is created.
  enter:1) for cgroup in $(node cgroups); do echo $$ >"$cgroup/cgroup.procs"; done
    exec unshare --cgroup bash "$0" init "$NAME" "$IDX" "$D" ;;
  init:1) init ;;
  *) exit 2 ;;
esac
