//! `docs/migrate/argocd.md`, with Argo CD's real controllers.

use e2e::Site;

use super::from_flux::start;
use super::{Terminal, expect};

const PAGE: &str = "docs/migrate/argocd.md";
const UNCHANGED: &str = "identities | diff before -";
pub(super) const FUNCTIONS: &str = r#"
identities() { each get deploy,sts,rs,pod,pvc,pv,cm -A --field-selector metadata.namespace!=argocd,metadata.namespace!=team -l '!transient,!job-name' -o jsonpath='{range .items[*]}{.kind} {.metadata.name} {.metadata.uid} {.spec.template}{"\n"}{end}'; }
runs() { each -n shop get events --field-selector reason=SuccessfulCreate,involvedObject.kind=Job --sort-by .metadata.resourceVersion -o jsonpath='{.items[*].involvedObject.name};'; }
data() { each -n $1 get configmap site -o jsonpath='{.data.v}{.data.first}{.data.second};'; }
deliver() { push "$1" && tombolo source sync platform && ready; }"#;

/// Checks how often the hooks have run in each cluster, and their order.
fn expect_runs(terminal: &mut Terminal, count: usize) {
    let runs = vec!["presync sync postsync"; count].join(" ");
    assert_eq!(terminal.run("runs"), format!("{runs};{runs};"));
}

#[test]
fn a_takeover_and_going_back_replace_nothing() {
    let Some(site) = Site::enter(
        "first_hour::gitops::from_argocd::a_takeover_and_going_back_replace_nothing",
        &[],
    ) else {
        return;
    };
    let (terminal, _planes) = &mut start(&site, "argocd", &["staging", "production"], "--allow-all");
    terminal.run(FUNCTIONS);
    terminal.run("serve_argocd && install_argocd staging annotation && install_argocd production label && start_argocd");
    terminal.until("argocd_ready apps blog shop wiki", &[]);
    expect(
        terminal,
        "kill $PIDS; wait $PIDS; identities | tee before",
        "Pod db-0",
    );

    terminal.follow(PAGE, "## Dry run", &[]);
    terminal.run("add");
    terminal.until("tombolo status platform.sites.blog; true", &["--replicas=0"]);
    terminal.run("each get ns,cm,sts,job -A -o yaml > held && ! grep applied-hash held");
    terminal.follow(PAGE, "## Take over", &[]);
    terminal.run(&format!("ready && {UNCHANGED}"));
    drift_outlasts_a_restart(terminal);
    expect_runs(terminal, 1);

    terminal.run("application other shop shop | sed 's/namespace: argocd/namespace: team/' > other.yaml && each create -f other.yaml");
    terminal.run("rm deploy/*/*/old.yaml && sed -i 's/, first: a//' deploy/*/*/site.yaml && deliver 'Remove a field and objects'");
    expect_runs(terminal, 2);
    assert_eq!(terminal.run("data shop; data blog"), "oneb;".repeat(4));
    terminal.run("each wait ns team --for=delete --timeout=2m");
    assert_eq!(
        terminal.run("each get cm -A -l transient -o jsonpath='{..namespace};'"),
        "blog;blog;"
    );
    terminal.run(UNCHANGED);

    // With no replicas in the cluster, it is like a central one.
    terminal.run("sed -i s/one/two/ deploy/sites/blog/site.yaml && tombolo source suspend platform && push 'Change the blog' && start_argocd");
    terminal.until(
        "data blog && tombolo status platform.sites.blog",
        &["twob;twob;", "Argo CD has written it"],
    );
    terminal.until(
        "! each -n argocd get applications -o jsonpath={.items[*].operation} | grep sync",
        &[],
    );
    terminal.run("kill $PIDS; wait $PIDS; tombolo source resume platform && tombolo source sync platform && tombolo sync platform.sites.blog");
    terminal.until(
        "tombolo status platform.sites.blog > shown && ! grep 'Argo CD' shown",
        &[],
    );
    go_back_after_a_rename(terminal);
}

fn drift_outlasts_a_restart(terminal: &mut Terminal) {
    terminal.follow(PAGE, "## Repair drift", &[]);
    terminal.until("data blog", &["oneab;oneab;"]);
    terminal.run("kill $AGENTS; wait $AGENTS; for ns in shop blog; do each -n $ns patch cm site -p 'data: {v: null}'; done; agent staging; agent production");
    terminal.until(
        "data shop && tombolo status platform.sites.blog",
        &["oneab;oneab;", ".data.v changed"],
    );
    terminal.run("each -n blog delete cm old");
    terminal.until(
        "tombolo status platform.sites.blog; true",
        &["blog/old: it was deleted"],
    );
    assert_eq!(terminal.run("data blog"), "ab;ab;");
    terminal.run("tombolo sync platform.sites.blog");
    terminal.until("ready && data blog && each -n blog get cm old", &["oneab;oneab;"]);
}

fn go_back_after_a_rename(terminal: &mut Terminal) {
    let label = "--argocd-label app.kubernetes.io/instance";
    terminal.until("! tombolo source hand-back platform", &[label]);
    terminal.run(&format!("tombolo source set platform {label} && ready"));
    terminal.run("each -n blog delete cm old && sed -i 's/name: shop,/name: store,/; s/name: sites,/name: pages,/' deploy/clusters/*/all.yaml && push Rename && tombolo source sync platform");
    terminal.until("! kubectl get source platform.shop && ready", &[]);
    let runs = terminal.run("runs");
    terminal.follow(PAGE, "## Go back", &[]);
    terminal.run("start_argocd");
    terminal.until("argocd_ready apps blog store wiki", &[]);
    terminal.run(UNCHANGED);
    assert_eq!(terminal.run("runs"), runs);

    terminal.run("sed -i 's/, second: b//' deploy/*/*/site.yaml && push 'Remove a field with Argo CD'");
    terminal.until("data shop; data blog", &["one;one;two;two;"]);
    terminal.run(UNCHANGED);
}
