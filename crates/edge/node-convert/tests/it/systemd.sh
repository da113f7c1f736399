# A stand-in for systemctl. The proxy "runs" as a copy of its program, and the rollback script runs for real.
unit=root/etc/systemd/system/tombolo-edge-rollback.service
wants=root/etc/systemd/system/multi-user.target.wants
stop() { [ ! -e pid ] || { kill -9 "$(cat pid)" 2>/dev/null; rm pid; }; }
# The script's sleep ends with the file `elapsed`. It is killed once, after as many commands as the file `kill` says.
# shellcheck disable=SC2016 # another shell expands it
hooks='
count() { echo >>count; [ $(wc -l <count) != "$(cat kill)" ] || { : >killed; kill -9 $$; }; }
rm() { command rm "$@" && count; }; mv() { command mv "$@" && count; }; ln() { command ln "$@" && count; }
sync() { count; }
sleep() { until [ -e elapsed ] || [ ! -e root ]; do command sleep 0.01; done; count; }
echo $$ >pid; . "$0"'
start() {
  line=$(sed -n 's,^ExecStart=/bin/sh ,,p' $unit)
  # shellcheck disable=SC2086 # the line has several arguments
  { until sh -c "$hooks" $line && rm pid; do rm killed || break; done; } >/dev/null 2>&1 &
}
run_proxy() { cp root/usr/local/bin/tombolo-edge starting && mv starting running; }
echo "$*" >>calls
case $* in
  "restart tombolo-edge.service") run_proxy ;;
  "enable tombolo-edge-rollback.service") : >$wants/${unit##*/} ;;
  "restart tombolo-edge-rollback.service") stop; start ;;
  "disable --now tombolo-edge-rollback.service") stop; rm -f $wants/${unit##*/} ;;
  power-cut) stop; run_proxy; [ ! -e $wants/${unit##*/} ] || start ;;
esac
[ "$(($(wc -l <calls)))" != "$(cat fail)" ] || { echo injected >&2; exit 1; }
