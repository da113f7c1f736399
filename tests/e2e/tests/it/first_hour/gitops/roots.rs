//! How far a fault reaches under a root, where the twin tests have no equivalent: in waves, and on the hub.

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
