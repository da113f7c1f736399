# Puts the previous edge proxy back, unless its upgrade is confirmed in time. It can be repeated after any line.
set -eu
state=$1 program=$2 seconds=$3 systemctl=$4

# Only the first start waits. After a reboot, nothing is left that could confirm.
if [ -e "$state/wait" ]; then
  rm "$state/wait"
  sleep "$seconds"
fi
# The upgrade confirms by removing this file, so only one of the two succeeds.
mv "$state/unconfirmed" "$state/restoring" || [ ! -e "$state/unconfirmed" ]
[ -e "$state/restoring" ] || exit 0

# A stalled upgrade must not install its program afterwards.
rm -f "$program.next"
[ "$program.previous" -ef "$program" ] || ln -f "$program.previous" "$program"
sync "${program%/*}"
# The new proxy may ignore SIGTERM.
"$systemctl" kill --signal=KILL tombolo-edge.service || true
"$systemctl" restart tombolo-edge.service
rm "$state/restoring"
