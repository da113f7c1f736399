//! A real node's host as a temporary tree, which `join --edge` and the conversion Job change in place of `/`.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;

use e2e::{IMAGE, RealNode, wait_for};
use serde_json::{Value, json};

use super::{LIMIT, Site};

/// What [`Machine::confine_jobs`] needs of kube-apiserver.
pub(super) const API_FLAGS: &str =
    "--feature-gates=MutatingAdmissionPolicy=true --runtime-config=admissionregistration.k8s.io/v1beta1=true";

const FLAGS: &str = "KUBELET_KUBEADM_ARGS=\"--node-labels=rack=1\"\n";

/// Does for the services what systemd would. It is in the node's folder, beside `root`.
const SYSTEMCTL: &str = r#"#!/bin/bash
set -eu; cd "$(dirname "$0")"
stop() { [ -e "/run/$1.pid" ] || return 0; pid=$(cat "/run/$1.pid"); kill "-${2:-TERM}" "$pid" || true; while [ -e "/proc/$pid" ]; do sleep 0.1; done; }
wants=root/etc/systemd/system/multi-user.target.wants
# Puts every absolute path into the tree, whether it was written with --root or with --chroot.
in_tree() { local tree=$PWD/root; sed -E "s,$tree,,g; s,(^|=| )/,\1$tree/,g"; }
case $* in
  "restart kubelet.service")
    . root/var/lib/kubelet/kubeadm-flags.env; in_tree <<<"$KUBELET_KUBEADM_ARGS" >kubelet.flags; stop kubelet ;;
  "restart tombolo-edge.service")
    stop edge
    $(sed -n 's/^ExecStart=//p' root/etc/systemd/system/tombolo-edge.service | in_tree) \
      --enable-dummy-if=false --heartbeat-interval-seconds=2 >>edge.log 2>&1 </dev/null &
    echo $! >/run/edge.pid ;;
  "disable --now tombolo-edge.service") stop edge; rm /run/edge.pid ;;
  "kill --signal=KILL tombolo-edge.service") stop edge KILL ;;
  "enable tombolo-edge-rollback.service") mkdir -p $wants; touch "$wants/$2" ;;
  "restart tombolo-edge-rollback.service")
    stop rollback
    PATH=$PWD:$PATH $(sed -n 's/^ExecStart=//p' "root/etc/systemd/system/$2" | in_tree) >>edge.log 2>&1 </dev/null &
    echo $! >/run/rollback.pid ;;
  "disable --now tombolo-edge-rollback.service") stop rollback; rm -f "$wants/$3" /run/rollback.pid ;;
  default) for unit in tombolo-edge.service $(ls $wants); do ./systemctl restart "$unit"; done ;;
  "is-active kubelet.service") kill -0 "$(cat /run/kubelet.pid)" ;;
  daemon-reload | "enable tombolo-edge.service") ;;
  *) exit 1 ;;
esac
"#;

/// Makes the tree fit for a chroot: a shell, the libraries of the program `$1`, and in `/usr/bin` a `systemctl` that
/// hands its arguments to [`SYSTEMCTL`], which runs outside the container as systemd does.
const CHROOT: &str = r#"set -eu; cd "$(dirname "$0")"
rm -rf root/{bin,dev,run}
mkdir -p root/{bin,dev,run,usr/bin}; cp "$(command -v busybox)" root/bin/sh; mknod root/dev/null c 1 3
cp --parents -L /etc/ld.so.cache $(ldd "$1" | grep -o '/[^ ]*') root
mkfifo root/run/{request,reply}
printf '#!/bin/sh\necho "$*" >/run/request; read status </run/reply; exit "$status"\n' >root/usr/bin/systemctl
chmod +x root/usr/bin/systemctl
while read -r line <root/run/request; do
  status=0; ./systemctl $line || status=$?; echo $status >root/run/reply
done >>edge.log 2>&1 </dev/null &
"#;

pub(super) struct Machine {
    pub(super) node: RealNode,
    pub(super) program: PathBuf,
}

impl Machine {
    /// Lays out what `kubeadm join` leaves.
    pub(super) fn new(node: RealNode, site: &Site) -> Self {
        let folder = node.folder();
        let view = format!(
            "config view --flatten --kubeconfig={}/kubelet.kubeconfig",
            folder.display()
        );
        for (file, text) in [
            ("root/var/lib/kubelet/kubeadm-flags.env", FLAGS),
            ("root/etc/kubernetes/kubelet.conf", &site.kubectl.run(&view)),
            ("systemctl", SYSTEMCTL),
            ("chroot.sh", CHROOT),
        ] {
            fs::create_dir_all(folder.join(file).parent().unwrap()).unwrap();
            fs::write(folder.join(file), text).unwrap();
        }
        fs::set_permissions(folder.join("systemctl"), fs::Permissions::from_mode(0o755)).unwrap();
        symlink(
            "../../../static-pods",
            folder.join("root/etc/kubernetes/manifests"),
        )
        .unwrap();
        let program = site.bench.binary.clone();
        Self { node, program }
    }

    fn prepare_chroot(&self) {
        let (folder, program) = (self.node.folder(), self.program.display());
        self.node
            .shell(&format!("bash {}/chroot.sh {program}", folder.display()))
            .unwrap();
    }

    /// Cuts the power, boots, and starts the enabled services.
    pub(super) fn power_cycle(&mut self) {
        self.node.power_off();
        self.node.power_on();
        self.prepare_chroot();
        self.node
            .shell(&format!("{}/systemctl default", self.node.folder().display()))
            .unwrap();
    }

    /// From now on, a Pod that asks for the host's `/` gets its node's tree, and no Pod can get any other path of the host.
    pub(super) fn confine_jobs(&self, site: &Site) {
        self.prepare_chroot();
        let folder = self.node.folder();
        let root = folder.join("root").display().to_string();
        let tree = format!(
            "'{}/' + object.spec.nodeName + '/root'",
            folder.parent().unwrap().display()
        );
        let name = folder.file_name().unwrap().to_str();
        let volumes = "object.spec.?volumes.orValue([])";
        let redirect = json!({
            "reinvocationPolicy": "Never",
            "matchConditions": [{"name": "root", "expression": format!("{volumes}.exists(it, it.?hostPath.?path.orValue('') == '/')")}],
            "mutations": [{"patchType": "JSONPatch", "jsonPatch": {
                "expression": format!("[JSONPatch{{op: 'replace', path: '/spec/volumes/0/hostPath/path', value: {tree}}}]"),
            }}],
        });
        let guard = json!({"validations": [{
            "expression": format!("{volumes}.all(it, !has(it.hostPath) || it.hostPath.path == {tree})"),
            "message": "outside the tree",
        }]});
        for (version, kind, mut spec, mut binding) in [
            ("v1", "Validating", guard, json!({"validationActions": ["Deny"]})),
            ("v1beta1", "Mutating", redirect, json!({})),
        ] {
            spec["failurePolicy"] = json!("Fail");
            spec["matchConstraints"] = json!({"resourceRules": [
                {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["CREATE"]},
            ]});
            binding["policyName"] = json!("tree");
            for (suffix, spec) in [("", spec), ("Binding", binding)] {
                site.apply(&json!({
                    "apiVersion": format!("admissionregistration.k8s.io/{version}"), "kind": format!("{kind}AdmissionPolicy{suffix}"),
                    "metadata": {"name": "tree"}, "spec": spec,
                }));
            }
        }
        let dry_run = |path: &str| {
            let pod = json!({
                "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "probe", "namespace": "kube-system"},
                "spec": {"nodeName": name, "containers": [{"name": "c", "image": IMAGE}], "volumes": [{"name": "host", "hostPath": {"path": path}}]},
            });
            site.kubectl
                .try_with_input("create --dry-run=server -o json -f -", &pod.to_string())
        };
        wait_for("both policies are enforced", LIMIT, || {
            let pod: Value = serde_json::from_str(&dry_run("/")?).unwrap();
            let is_guarded = dry_run("/elsewhere").is_err_and(|why| why.contains("outside the tree"));
            (is_guarded && pod["spec"]["volumes"][0]["hostPath"]["path"] == root)
                .then_some(())
                .ok_or(pod.to_string())
        });
    }

    pub(super) fn tombolo(&self, line: &str) {
        let (program, folder) = (self.program.display(), self.node.folder());
        let host = format!(
            "--edge --root={0}/root --systemctl={0}/systemctl --keep-containers --timeout=2m",
            folder.display()
        );
        self.node.shell(&format!("{program} {line} {host}")).unwrap();
    }

    pub(super) fn files(&self) -> String {
        let list = format!(
            "cd {}/root && find . -type f | sort | xargs cksum",
            self.node.folder().display()
        );
        self.node.shell(&list).unwrap()
    }

    pub(super) fn kubelet_command(&self) -> String {
        self.node
            .shell("cat /proc/$(cat /run/kubelet.pid)/cmdline")
            .unwrap()
    }

    pub(super) fn status(&self) -> Result<String, String> {
        self.node
            .shell(&format!("{} edge status", self.program.display()))
    }
}

impl Drop for Machine {
    #[expect(
        clippy::print_stderr,
        reason = "the logs of a failed test are what a person needs"
    )]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let line = format!(
                "tail -n 40 {}/edge.log /var/log/pods/*conversion*/*/*.log",
                self.node.folder().display()
            );
            let (Ok(logs) | Err(logs)) = self.node.shell(&line);
            eprintln!(
                "--- the proxy and the conversion Jobs on {}:\n{logs}",
                self.node.ip()
            );
        }
    }
}
