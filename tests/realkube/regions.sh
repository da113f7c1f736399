#!/usr/bin/env bash
# Regions for the pod network, as network namespaces inside `node.sh site`, whose bridge 10.77.0.0/24 is the internet.
#   regions.sh router NAME N          a router at 10.77.0.N in front of 192.168.N.0/24; then give it a NAT
#   regions.sh nat NAME cone|symmetric|full [IP]   replaces its NAT; "full" forwards UDP port 4500 to IP
#   regions.sh node NAME IP N [ROUTER]   a node on the internet or behind a router, with the pods 10.244.N.0/24
# A node filters reverse paths strictly and masquerades its pods' traffic. Its pod, the namespace NAME-pod at 10.244.N.2,
# takes packets only from other pods' own addresses, so it does not answer what was masqueraded.
set -euo pipefail
[ $# -ge 3 ] || { sed -n 2,7p "$0"; exit 2; }
[ -e /run/realkube-site ] || { echo "regions.sh changes the network: run it inside 'node.sh site'" >&2; exit 2; }
NAME=$2
inside() { nsenter --net="/run/netns/$1" "${@:2}"; }

# plug IP GATEWAY [ROUTER]: a new namespace NAME that forwards, with eth0 on the internet or on a router's LAN.
plug() {
  local outer=(ip) bridge=rk0
  [ -z "${3:-}" ] || outer=(ip -n "$3") bridge=lan
  ip netns add "$NAME"
  "${outer[@]}" link add "v-$NAME" master "$bridge" up type veth peer name eth0 netns "$NAME"
  ip -n "$NAME" -batch - <<K
link set lo up
addr add $1/24 dev eth0
link set eth0 up
route add default via $2
K
  inside "$NAME" bash -ec 'cd /proc/sys/net/ipv4; echo 1 >ip_forward; echo 1 >conf/all/rp_filter'
}

case $1 in
router)
  plug "10.77.0.$3" 10.77.0.1
  ip -n "$NAME" link add lan up type bridge
  ip -n "$NAME" addr add "192.168.$3.1/24" dev lan
  ;;
nat)
  flags= forward=
  [ "$3" != symmetric ] || flags=fully-random
  [ "$3" != full ] || forward="iifname eth0 udp dport 4500 dnat to $4"
  # Without the input rule, a packet that arrives early takes the port that the node behind the NAT would get.
  inside "$NAME" nft -f - <<K
flush ruleset
table ip router {
  chain prerouting { type nat hook prerouting priority -100; $forward; }
  chain postrouting { type nat hook postrouting priority 100; oifname eth0 masquerade $flags; }
  chain input { type filter hook input priority 0; iifname eth0 ct state new drop; }
}
K
  inside "$NAME" conntrack -F 2>/dev/null
  ;;
node)
  plug "$3" "${3%.*}.1" "${5:-}"
  ip netns add "$NAME-pod"
  ip -n "$NAME" link add cni0 up type veth peer name eth0 netns "$NAME-pod"
  ip -n "$NAME" addr add "10.244.$4.1/24" dev cni0
  ip -n "$NAME-pod" -batch - <<K
link set lo up
addr add 10.244.$4.2/24 dev eth0
link set eth0 up
route add default via 10.244.$4.1
K
  inside "$NAME" iptables -t nat -A POSTROUTING -s 10.244.0.0/16 ! -o cni0 -j MASQUERADE
  inside "$NAME-pod" nft -f - <<K
table ip pod {
  chain input { type filter hook input priority 0; ct state new ip saddr & 255.255.0.255 != 10.244.0.2 drop; }
}
K
  ;;
*) exit 2 ;;
esac
