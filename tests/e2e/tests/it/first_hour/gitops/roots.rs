//! How far a fault reaches under a root, where the twin tests have no equivalent: in waves, on the hub, and across an upgrade.

use e2e::Site;

use super::charts::{has, write};
use super::releases::start;
use super::{Terminal, expect};

pub(super) const ADD: &str = "source add r --url $PWD/deploy --to-all";

pub(super) fn map(name: &str, value: &str) -> String {
    format!(
        "--- {{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}, namespace: default}}, data: {{v: '{value}'}}}}\n"
    )
}

pub(super) fn kustomization(name: &str, spec: &str) -> String {
    format!(
        "--- {{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {{name: {name}, namespace: flux-system}}, \
         spec: {{prune: true, sourceRef: {{kind: GitRepository, name: flux-system}}, {spec}}}}}\n"
    )
}

fn application(terminal: &Terminal, name: &str, revision: &str, policy: &str) -> String {
    format!(
        "--- {{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {{name: {name}, namespace: argocd}}, spec: {{project: default, \
         source: {{repoURL: {:?}, path: {name}, targetRevision: '{revision}'}}, destination: {{name: in-cluster}}, syncPolicy: {{{policy}}}}}}}\n",
        terminal.home.join("deploy")
    )
}

/// Gives each cluster `web` in its own directory, and `after`, which depends on that.
fn write_sites(terminal: &Terminal, value: &str, extras: [&str; 2]) {
    for (member, extra) in [1, 2].into_iter().zip(extras) {
        let definitions = kustomization("web", &format!("path: web-{member}"))
            + &kustomization("after", "path: after, dependsOn: [{name: web}]");
        write(
            terminal,
            &[
                (&format!("deploy/member-{member}/all.yaml"), &definitions),
                (
                    &format!("deploy/web-{member}/all.yaml"),
                    &(map("web", value) + extra),
                ),
                ("deploy/after/all.yaml", &map("after", value)),
            ],
        );
    }
}

#[test]
fn a_fault_stops_its_own_clusters_and_fails_their_wave() {
    const READY: &str = "kubectl wait source r --for=condition=Ready --timeout=2m";
    let Some(site) = Site::enter(
        "first_hour::gitops::roots::a_fault_stops_its_own_clusters_and_fails_their_wave",
        &[],
    ) else {
        return;
    };
    let terminal = &mut start(&site, "helm4", 2);
    let values = |member: u8| format!("member {member} get cm web after -o jsonpath={{..data.v}}");
    write_sites(terminal, "one", ["", ""]);
    terminal.run(&format!(
        "commit one && tombolo {ADD} --from flux --path '{{{{ .cluster.name }}}}' && {READY}"
    ));

    let refused = map("Not_A_Name", "");
    write_sites(terminal, "two", [&refused, ""]);
    expect(terminal, "commit two && ! tombolo source sync r", "Not_A_Name");
    terminal.until(&values(2), &["two two"]);
    terminal.until("! tombolo status r.web", &["web-1/all.yaml", "Not_A_Name"]);
    expect(terminal, &values(1), "one one");
    write_sites(terminal, "one", ["", ""]);
    terminal.run(&format!("commit revert && tombolo source sync r && {READY}"));
    expect(terminal, &values(2), "one one");

    let wave = |member: u8| {
        format!(
            "{{name: w{member}, clusterSelector: {{matchLabels: {{clusters.clusternet.io/cluster-name: member-{member}}}}}}}"
        )
    };
    write(
        terminal,
        &[(
            "waves.yaml",
            &format!(
                "{{onFailure: Pause, progressDeadline: 15s, waves: [{}, {}]}}",
                wave(1),
                wave(2)
            ),
        )],
    );
    terminal.run(&format!("tombolo source set r --rollout waves.yaml && {READY}"));
    for (value, fault) in [("held", "--- ["), ("refused", &refused)] {
        write_sites(terminal, value, [fault, ""]);
        terminal.run(&format!("commit {value} && ! tombolo source sync r"));
        terminal.until(
            "kubectl get rollout r.web -o jsonpath={.status.phase}",
            &["Failed"],
        );
        expect(terminal, "member 2 get cm web -o jsonpath={.data.v}", "one");
        write_sites(terminal, "one", ["", ""]);
        terminal.run(&format!("commit revert && tombolo source sync r && {READY}"));
    }
}

#[test]
fn an_application_is_pinned_by_a_short_commit_id_below_a_manual_parent() {
    let Some(site) = Site::enter(
        "first_hour::gitops::roots::an_application_is_pinned_by_a_short_commit_id_below_a_manual_parent",
        &[],
    ) else {
        return;
    };
    let terminal = &mut start(&site, "helm4", 1);
    write(terminal, &[("deploy/web/all.yaml", &map("web", "pinned"))]);
    let output = terminal.run("commit one && echo id=$(git -C deploy rev-parse --short=7 HEAD)");
    let id = &output.rsplit("id=").next().unwrap()[..7];
    write(
        terminal,
        &[
            ("deploy/web/all.yaml", &map("web", "newest")),
            ("deploy/top/all.yaml", &application(terminal, "group", "HEAD", "")),
            (
                "deploy/group/all.yaml",
                &application(terminal, "web", id, "automated: {}"),
            ),
        ],
    );
    let add = format!("tombolo {ADD} --from argocd --path top");
    e2e::contains(
        &terminal.run(&format!("commit two && {add} --dry-run --details")),
        &[
            "ConfigMap default/web",
            "wait for `tombolo rollout approve r.group`",
        ],
    );
    terminal.run(&add);
    terminal.until("tombolo rollout approve r.group", &[]);
    has(terminal, 1, "cm web", "v: pinned");
    write(
        terminal,
        &[(
            "deploy/top/typo.yaml",
            &application(terminal, "typo", "0123abc", ""),
        )],
    );
    expect(
        terminal,
        "commit typo && ! tombolo source sync r",
        "\"0123abc\" is no branch, tag or commit",
    );
}

/// `tests/e2e/skew.sh` runs this.
#[test]
fn a_corrected_translation_leaves_the_children_of_a_manual_parent() {
    let test = "first_hour::gitops::roots::a_corrected_translation_leaves_the_children_of_a_manual_parent";
    let earlier = std::env::var_os("TOMBOLO_EARLIER_BINARIES").unwrap_or_default();
    let Some(old) = std::env::split_paths(&earlier).find(|it| it.to_string_lossy().contains("58d5a8c7"))
    else {
        return testkit::skip("TOMBOLO_EARLIER_BINARIES lacks 0.5.0; tests/e2e/skew.sh builds it");
    };
    let Some(site) = Site::enter(test, &[]) else {
        return;
    };
    let terminal = &mut super::open(&site);
    let up = "up --members 1 --without search,pools,console --allow-local-sources 2>>hub.log &";
    terminal.until(&format!("{old:?} {up}"), &["1 clusters, all ready"]);
    terminal.run("hub=$!; export KUBECONFIG=.tombolo/kubeconfig; git init -qb main deploy");
    let policy = "automated: {prune: true}, syncOptions: [ServerSideApply=true, Validate=false]";
    write(
        terminal,
        &[
            ("deploy/top/all.yaml", &application(terminal, "group", "", "")),
            ("deploy/group/all.yaml", &application(terminal, "web", "", policy)),
            ("deploy/web/all.yaml", &map("web", "one")),
        ],
    );
    terminal.run(&format!("commit one && {old:?} {ADD} --from argocd --path top"));
    terminal.until(
        &format!("{old:?} rollout approve r; kubectl wait source r --for=condition=Ready --timeout=2s"),
        &[],
    );
    let version = "member 1 get cm web -o jsonpath={.metadata.uid}/{.metadata.resourceVersion}";
    terminal.run(&format!("{version} >before; kill $hub; wait $hub"));
    terminal.until(&format!("tombolo {up}"), &["1 clusters, all ready"]);
    terminal.until("tombolo status r.web", &["a corrected translation waits"]);
    terminal.run(&format!(
        "kubectl wait source r --for=condition=Ready --timeout=2m && {version} | cmp - before"
    ));

    write(terminal, &[("deploy/web/all.yaml", &map("web", "two"))]);
    terminal.run("commit two && tombolo source sync r");
    terminal.until(
        "tombolo rollout approve r.group; member 1 get cm web -o yaml",
        &["v: two"],
    );
}
