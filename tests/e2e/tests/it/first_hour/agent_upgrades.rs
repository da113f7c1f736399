//! `clusters upgrade`, with the agents of two members in real pods: from the previous release, through bad images, and back.

use e2e::Site;

use super::{Terminal, clusters};

/// Nothing listens at the proxy of `deaf`, and of `late` once it has passed its check.
const FUNCTIONS: &str = r#"
rootfs() { mkdir -p $1 && strip -o $1/tombolo $2 && cp $(which busybox) $1 && cp --parents /etc/ld.so.cache $(ldd $2 | grep -o '/[^ ]*') $1; }
pack() { RUN_AS=65532 images.sh .. $1 $2 "[\"/busybox\", \"sh\", \"-c\", \"$3; exec /tombolo \\\"\$@\\\"\", \"sh\"]"; }
build() {
    local deaf='export HTTPS_PROXY=http://127.0.0.1:1 NO_PROXY=$KUBERNETES_SERVICE_HOST'
    rootfs old $OLD && rootfs new $(which tombolo) && rootfs none /bin/true && pack old old : && pack new new : &&
        pack crash none 'echo broken; exit 3' && pack deaf new "$deaf" && pack late new "case \$* in *--check) ;; *) $deaf; esac"
}
member() { kubectl --kubeconfig .kube/$1 -n clusternet-system "${@:2}"; }
agents() { for it in east west; do member $it get pods -l 'app=clusternet-agent,!job-name' -o jsonpath="$it={.items[*].$1};"; done; }
images() { agents 'spec.containers[0].image'; }
upgrade() { tombolo clusters upgrade --image localhost/$1:1 --timeout 40s "${@:2}"; }
phases() { kubectl -n clusternet-system get rollouts -o jsonpath='<{.items[*].status.phase}>'; }
"#;

fn runs(terminal: &mut Terminal, east: &str, west: &str) {
    terminal.until(
        "images",
        &[&format!("east=localhost/{east}:1;west=localhost/{west}:1;")],
    );
}

/// The Rollout stops at its first cluster, and no agent is replaced.
fn fails(terminal: &mut Terminal, command: &str, cause: &str) {
    let before = terminal.run("agents metadata.uid");
    terminal.run(command);
    terminal.until("tombolo status; true", &[cause]);
    terminal.until("phases", &["<Failed>"]);
    terminal.until("agents metadata.uid", &[&before]);
    terminal.until(
        "{ member east get jobs; member west get jobs; } | grep -c agent-upgrade",
        &["1"],
    );
}

#[test]
fn agents_are_upgraded_survive_bad_images_and_go_back() {
    let Some(old) = std::env::var_os("TOMBOLO_PREVIOUS_BINARY") else {
        return testkit::skip(
            "TOMBOLO_PREVIOUS_BINARY is not set; tests/e2e/skew.sh builds the previous release",
        );
    };
    let Some(site) = Site::enter(
        "first_hour::agent_upgrades::agents_are_upgraded_survive_bad_images_and_go_back",
        &[],
    ) else {
        return;
    };
    let terminal = &mut Terminal::with_charts(&site);
    terminal.run(&format!("OLD={old:?}; {FUNCTIONS} build"));
    let _clusters = clusters(&site, terminal, ["east", "west"], &[]);
    terminal.until(
        "tombolo up --listen 10.77.0.1:8443 --without search,pools &",
        &["kubeconfig:"],
    );
    terminal.run("export KUBECONFIG=.tombolo/kubeconfig; JOIN='--parent-url https://10.77.0.1:8443 --image localhost/old:1'");
    terminal.run("$OLD join --name east $JOIN | member east apply -f -");
    terminal.run("$OLD join --name west $JOIN --helm-values | helm --kubeconfig .kube/west install agent deploy/charts/tombolo-agent -n clusternet-system --create-namespace -f - --set 'args={--predictor-port=81}'");
    terminal.until(
        "tombolo clusters -o wide | grep -c 'Connected.*tombolo/0.6.0'",
        &["2"],
    );
    let flags = terminal.run("agents 'spec.containers[0].args'");

    fails(terminal, "upgrade missing", "Pull");
    fails(
        terminal,
        "echo progressDeadline: 1h >slow && upgrade crash --rollout slow",
        "broken",
    );
    fails(terminal, "upgrade deaf", "cannot reach the hub");
    fails(terminal, "upgrade late", "was rolled back");
    terminal.run("for it in east west; do member $it patch clusterrole clusternet:agent --type json -p '[{op: remove, path: /rules/1}]'; done");
    fails(terminal, "upgrade new", "join --print-rights");
    terminal.run("for it in east west; do tombolo join --print-rights | member $it apply -f -; done");

    terminal.run("export IMAGE=localhost/new:1");
    terminal.follow("docs/operate/upgrade.md", "## Upgrade the agents", &[]);
    runs(terminal, "new", "new");

    // Without the Job, the old pod takes the change back.
    let before = terminal.run("agents metadata.uid");
    terminal.run("upgrade late east");
    terminal.until("images", &["late"]);
    terminal.run("member east delete pods -l job-name --grace-period=1");
    terminal.until("agents metadata.uid", &[&before]);

    // An upgrade that is replaced during its check changes nothing for good.
    terminal.run("upgrade old east");
    terminal.until(
        "member east get replicasets,jobs -o wide | grep -E 'agent-check.*old| 1 .*old'",
        &[],
    );
    terminal.run("upgrade new");
    terminal.until("phases", &["<Complete>"]);
    runs(terminal, "new", "new");

    let cut = "INPUT -s 10.77.102.0/24 -p tcp --dport 8443 -j REJECT --reject-with tcp-reset";
    terminal.run(&format!("iptables -I {cut}"));
    terminal.until("tombolo clusters", &["Lost"]);
    terminal.run("upgrade old");
    runs(terminal, "old", "new");
    terminal.run(&format!("iptables -D {cut}"));
    runs(terminal, "old", "old");
    terminal.until("phases", &["<Complete>"]);
    terminal.until("tombolo status", &[]);
    assert_eq!(terminal.run("agents 'spec.containers[0].args'"), flags);

    // A finished upgrade does not wait for a removed cluster to join again.
    let ids = "kubectl -n clusternet-system get subscriptions -o jsonpath='{..values[*]}' | wc -w";
    terminal.until(ids, &["2"]);
    terminal.run("tombolo clusters remove east -y");
    terminal.until(ids, &["1"]);
    terminal.run("kubectl delete mcls --all -A --wait=false");
    terminal.until("phases", &["<>"]);
    terminal.until("echo \"<$(kubectl get manifests -A -o name)>\"", &["<>"]);
}
