//! The life of one Source.

use e2e::Site;

use super::{PAGE, Terminal, expect};

const IMAGE: &str = "member 2 get deployment web -o jsonpath={..image}";
const CLAIM: &str = "apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}";
const HEALTH: &str = "kubectl get source web -o json | argocd-health.sh";

#[test]
fn the_demo_goes_from_staging_to_production() {
    let Some(site) = Site::enter(
        "first_hour::gitops::sources::the_demo_goes_from_staging_to_production",
        &[],
    ) else {
        return;
    };
    let terminal = &mut super::open(&site);
    // A new user may have no Git identity, and Git must not guess one from the host.
    terminal
        .run("rm ~/.gitconfig; git config --global user.useConfigOnly true; export GIT_CONFIG_NOSYSTEM=1");
    terminal.follow(
        "README.md",
        "## From staging to production",
        &[
            ("tombolo up", &["Ctrl-C stops everything"]),
            ("tombolo plan", &["3 cluster(s)", "data.timeout: 10s -> 30s"]),
            ("tombolo render baseline --cluster member-1", &["timeout: 30s"]),
            ("tombolo render baseline --cluster member-2", &["timeout: 10s"]),
            ("tombolo rollout approve", &["approved"]),
        ],
    );
    expect(
        terminal,
        "member 3 get configmap baseline -o jsonpath={.data}",
        r#""info","timeout":"30s""#,
    );
}

#[test]
fn only_good_commits_reach_the_fleet() {
    if !super::requires_lua() {
        return;
    }
    let Some(site) = Site::enter(
        "first_hour::gitops::sources::only_good_commits_reach_the_fleet",
        &[],
    ) else {
        return;
    };
    let terminal = &mut super::open(&site);
    terminal.follow(
        PAGE,
        "## A first Source",
        &[
            ("tombolo up", &["Ctrl-C stops everything"]),
            ("tombolo plan", &["nginx:1.28 -> nginx:1.29"]),
            ("tombolo status", &["web Available 3/3", "Upgrade nginx (Tester)"]),
            (
                "tombolo rollout history",
                &["Add web (Tester)", "Upgrade nginx (Tester)"],
            ),
        ],
    );

    // It comes first, because it restarts the hub with fewer roles.
    an_interrupted_revision_is_completed(terminal);
    bad_commits_change_nothing(terminal);
    an_undo_stays_until_the_objects_change(terminal);
    a_rollout_takes_a_bad_commit_back(terminal);
    a_claim_survives_a_move_and_a_guarded_removal(terminal);

    let uid = "member 2 get deployment web -o jsonpath={.metadata.uid}";
    let before = terminal.run(uid);
    terminal.run("kubectl delete source web --cascade=orphan && tombolo source add web --url ~/deploy --path prod --to-all");
    assert_eq!(terminal.run(uid), before);
    terminal.run(&format!("tombolo delete source web && ! {uid}"));
    terminal.until("! tombolo get deployment web", &["not found"]);
}

fn bad_commits_change_nothing(terminal: &mut Terminal) {
    for (edit, error) in [
        ("mv prod other", "prod: not found"),
        (
            "printf 'apiVersion: v1\\nkind: CONFIGMAP\\nmetadata: {name: a}' > prod/x.yaml",
            "write ConfigMap",
        ),
        ("cp ~/examples/teams/teams.yaml prod", "delivers only templates"),
    ] {
        terminal.run(&format!(
            "(cd deploy && sed -i s/1.29/1.30/ prod/web.yaml && {edit}) && commit Break"
        ));
        expect(terminal, "! tombolo plan -f deploy --subscription web", error);
        expect(terminal, "! tombolo source sync web", error);
        terminal.run("git -C deploy revert --no-edit HEAD");
    }
    expect(terminal, HEALTH, "Degraded");
    expect(terminal, "! tombolo status", "Source default/web is not synced");
    terminal.run("tombolo source sync web && sed -i s/1.29/1.30/ deploy/prod/web.yaml && git -C deploy commit --amend -am Amended");
    expect(terminal, "! tombolo source sync web", "force-pushed");
    // The clusters keep the content of the Source that has the object.
    terminal.run("tombolo source add twin --url ~/deploy --path prod --to-all");
    terminal.until("! tombolo status twin", &["Deployment", "belongs to Description"]);
    expect(
        terminal,
        &format!("kubectl delete source twin && {IMAGE}"),
        "1.29",
    );
    terminal.run("tombolo source sync web --force");
    terminal.until(IMAGE, &["1.30"]);
}

fn an_undo_stays_until_the_objects_change(terminal: &mut Terminal) {
    terminal.run("tombolo rollout undo web");
    terminal.until("tombolo source list", &["False Modified"]);
    terminal.run("tombolo source suspend web && ! tombolo source resume web && touch deploy/README && commit Unrelated && ! tombolo source sync web");
    terminal.until(IMAGE, &["1.29"]);
    terminal.run("tombolo source suspend web && setting prod one && commit 'Add a setting'");
    expect(terminal, "! tombolo source sync web", "suspended");
    terminal.until("tombolo source list", &["False Suspended"]);
    terminal.run("tombolo source resume web");
    terminal.until(IMAGE, &["1.30"]);
}

fn an_interrupted_revision_is_completed(terminal: &mut Terminal) {
    terminal.run(r#"for n in {1..60}; do printf -- '---\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: many-%s}\n' $n; done > deploy/prod/many.yaml
commit Many && tombolo source sync web --wait=false
until kubectl get --raw /apis/shadow/v1alpha1/namespaces/default/configmaps/many-1; do :; done
pid=$(jobs -p '%tombolo up'); kill -KILL $pid; ! wait $pid"#);
    terminal.until(
        "tombolo up --demo --without search,console --allow-local-sources --retain-data 0 &",
        &["Ctrl-C stops everything"],
    );
    terminal.until("member 2 get configmap many-1 many-60", &[]);
    terminal.run("rm deploy/prod/many.yaml && commit Few && tombolo source sync web");
    terminal.until(
        "! tombolo get configmap many-60 && ! member 2 get configmap many-60",
        &[],
    );
}

fn a_rollout_takes_a_bad_commit_back(terminal: &mut Terminal) {
    terminal.run(&format!("echo '{CLAIM}' > deploy/prod/data.yaml"));
    terminal.run(
        r"echo 'apiVersion: apps.tombolo.io/v1alpha1
kind: Rollout
metadata: {name: web}
spec: {subscription: web, progressDeadline: 10s, waves: [{count: 1}]}' > deploy/prod/rollout.yaml
commit Waves && tombolo source sync web",
    );
    terminal.until(HEALTH, &["Healthy"]);
    let claims = "for n in 1 2 3; do member $n get pvc -o jsonpath={..uid}{..deletionTimestamp}; done";
    let before = terminal.run(claims);
    assert_eq!(before.len(), 3 * 36);
    terminal.run(
        r"echo 'resources: [web.yaml, rollout.yaml]
commonAnnotations: {members.tombolo.io/fail: NotReady}' > deploy/prod/kustomization.yaml
commit Fail && tombolo source sync web",
    );
    terminal.until("tombolo source list", &["False RolledBack"]);
    expect(
        terminal,
        "tombolo source sync web && tombolo source list",
        "RolledBack",
    );
    terminal.run("member 1 get configmap prod && member 2 get configmap prod && member 3 get configmap prod");
    assert_eq!(terminal.run(claims), before);
    for (edit, error) in [
        ("sed -i s/name:.web/name:\\ new/", "cannot be renamed"),
        ("truncate -s 0", "is not complete"),
    ] {
        expect(
            terminal,
            &format!("{edit} deploy/prod/rollout.yaml && ! tombolo plan -f deploy --subscription web"),
            error,
        );
    }
    terminal.run("git -C deploy checkout . && rm deploy/prod/{kustomization,data}.yaml && commit Repair && tombolo source sync web");
    terminal.until(&format!("test -z \"$({claims})\""), &[]);
    terminal.until(HEALTH, &["Healthy"]);
    terminal.run("rm deploy/prod/rollout.yaml && commit Direct && tombolo source sync web && ! kubectl get rollout web");
    terminal.until(HEALTH, &["Healthy"]);
}

fn a_claim_survives_a_move_and_a_guarded_removal(terminal: &mut Terminal) {
    terminal.run(&format!("echo '{CLAIM}' > deploy/prod/data.yaml
setting db one && commit Claim && tombolo source add db --url ~/deploy --path db --to-all && tombolo source sync web"));
    let uid = "member 2 get pvc data -o jsonpath={.metadata.uid}{.metadata.deletionTimestamp}";
    let before = terminal.until(uid, &[]);
    for tool in ["tombolo", "kubectl"] {
        expect(
            terminal,
            &format!("! {tool} delete subscription web"),
            "delete the Source instead",
        );
    }
    terminal.run("echo ignored.yaml > deploy/.gitignore && mv deploy/prod/{data,ignored}.yaml");
    expect(
        terminal,
        "! tombolo plan -f deploy --subscription web",
        "3 removed",
    );

    expect(
        terminal,
        "mv deploy/prod/ignored.yaml deploy/db/data.yaml && ! tombolo plan -f deploy --subscription web",
        "data moves to default/db",
    );
    terminal.run("echo [ > deploy/db/broken.yaml && commit Move");
    terminal.until(
        "tombolo source sync web && tombolo status; true",
        &["waits for default/db"],
    );
    terminal.run("rm deploy/db/broken.yaml && commit Repair");
    terminal.until("tombolo source sync web", &["Repair"]);
    terminal.run("sed -i 's|name: data|&, annotations: {kustomize.toolkit.fluxcd.io/prune: disabled}|' deploy/db/data.yaml && commit Guard");
    terminal.until(
        "tombolo source sync db && member 2 get pvc data -o yaml",
        &["apps.tombolo.io/keep"],
    );
    terminal.run("tombolo delete source db");
    assert_eq!(terminal.run(uid), before);
}
