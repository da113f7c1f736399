//! `docs/migrate/flux.md`, with Flux's real controllers.

use std::fs;

use e2e::{ControlPlane, Site};

use super::super::terminal::{blocks, checkout};
use super::{Terminal, expect};

const PAGE: &str = "docs/migrate/flux.md";
const READY: &str = "tombolo source sync platform && ready";
const FUNCTIONS: &str = r#"
URL=http://127.0.0.1:8080/deploy.git
each() { for cluster in $CLUSTERS; do kubectl --context $cluster "$@" || return; done; }
agent() { tombolo agent --join-file $1.yaml --kubeconfig .kube/$1 --secure-port 0 2>>$1.log & AGENTS+=" $!"; }
value() { each -n shop get configmap $1 -o jsonpath='{.data.v};'; }
ready() { kubectl wait sources --all --for=condition=Ready --timeout=2m || { tombolo status; false; }; }
identities() { each -n shop get deploy,rs,pod,pvc,pv,cm,secret,tier -l '!transient,!owner' -o jsonpath='{range .items[*]}{.kind} {.metadata.name} {.metadata.uid} {.spec.template}{"\n"}{end}'; }
controller() { KUBECONFIG=.kube/$1 $FLUX/$2-controller --metrics-addr=0 --health-addr=0 --events-addr= "${@:3}" >>$1-$2.log 2>&1 & }
start_flux() { PIDS=; for cluster in $CLUSTERS; do for part in kustomize helm; do controller $cluster $part --requeue-dependency=1s; PIDS+=" $!"; done; done; }
flux_ready() {
  each -n flux-system wait ks --all --for=jsonpath={.status.lastAppliedRevision}=main@sha1:$(git -C deploy rev-parse HEAD) --timeout=5s &&
    each -n flux-system wait ks,hr --all --for=condition=Ready --timeout=5s || { each get ks,hr,gitrepo -A; false; }
}"#;

/// Serves a tool's repository, and starts a hub with these members. Each is a context.
pub(super) fn start(site: &Site, tool: &str, names: &[&str], rights: &str) -> (Terminal, Vec<ControlPlane>) {
    let mut terminal = super::open(site);
    let script = checkout().join(format!("tests/e2e/data/{tool}-repository.sh"));
    terminal.run(&format!(
        "CLUSTERS={:?}{FUNCTIONS}\n. {script:?} && push 'Add the shop'",
        names.join(" ")
    ));
    terminal.until("git-server.sh git 8080 &", &["git server ready"]);
    terminal.until("tombolo up --without search,pools 2>hub.log &", &["kubeconfig"]);
    terminal.run("export KUBECONFIG=.tombolo/kubeconfig");
    let planes = Vec::from_iter(names.iter().map(|name| {
        let plane = ControlPlane::start(&site.bench, name, "api kcm scheduler kwok");
        plane.add_nodes(1);
        super::super::save_kubeconfig(&terminal, &plane, name);
        terminal.run(&format!("KUBECONFIG+=:.kube/{name}; tombolo join --name {name} --label env={name} --parent-url https://127.0.0.1:8443 {rights} > {name}.yaml"));
        terminal.run(&format!("agent {name}"));
        terminal.until(&format!("tombolo kubeconfig {name} > member && kubectl --kubeconfig member get ns"), &["default"]);
        plane
    }));
    terminal.run("kubectl config view --flatten >merged && mv merged .kube/config");
    (terminal, planes)
}

fn bootstrap(site: &Site, terminal: &mut Terminal) {
    let programs =
        std::env::var_os("TOMBOLO_FLUX_BIN").map_or(site.folder.join("bin/flux-controllers"), Into::into);
    terminal.run(&format!(
        "FLUX={programs:?}; each create -f $FLUX/crds && each wait crds --all --for=condition=Established"
    ));
    for (name, port) in [("staging", 9091), ("production", 9092)] {
        terminal.run(&format!("kubectl --context {name} apply --server-side -f deploy/clusters/{name}/flux-system && mkdir {name}"));
        terminal.run(&format!(
            "controller {name} source --storage-path=$PWD/{name} --storage-{{,adv-}}addr=127.0.0.1:{port}"
        ));
    }
    terminal.run("each -n flux-system create secret generic sops-age --from-file=age.agekey && start_flux");
    terminal.until(
        "flux_ready && each -n shop wait deploy web db --for=condition=Available",
        &[],
    );
}

#[test]
fn a_takeover_and_going_back_replace_nothing() {
    let Some(site) = Site::enter(
        "first_hour::gitops::from_flux::a_takeover_and_going_back_replace_nothing",
        &[],
    ) else {
        return;
    };
    let (terminal, _planes) = &mut start(&site, "flux", &["staging", "production"], "--allow-all");
    bootstrap(&site, terminal);
    let unchanged = "identities | diff before -";
    expect(terminal, "identities | tee before", "Pod web-");

    terminal.follow(PAGE, "## Dry run", &[]);
    the_dry_run_reports_what_only_the_clusters_know(terminal);
    copies_follow_the_directories(terminal);
    terminal.run("kill $PIDS; wait $PIDS || true");
    terminal.follow(PAGE, "## Take over", &[]);
    terminal.run(unchanged);
    assert_eq!(terminal.run("value hook"), "1;1;", "no hook has run");

    commands_refuse_by_name(terminal);
    terminal.run("sed -i 's/name: apps,/name: shop,/' deploy/clusters/*/all.yaml && sed -i s/small/medium/ deploy/infra/db.yaml");
    expect(
        terminal,
        "! tombolo plan -f deploy --subscription platform",
        "PersistentVolumeClaim shop/data moves to default/platform.shop",
    );
    terminal.run("rm deploy/apps/old.yaml && push 'Rename the applications' && tombolo source sync platform");
    terminal.until(
        "! kubectl get source platform.apps && ready && value db",
        &["medium;medium;"],
    );
    terminal.run(unchanged);
    let old = "each -n shop get configmaps -l transient=old -o name";
    assert_eq!(terminal.run(old), "");

    let page = fs::read_to_string(checkout().join(PAGE)).unwrap();
    fs::write(
        terminal.home.join("waves.yaml"),
        blocks(&page).find(|it| it.0 == "yaml").unwrap().1,
    )
    .unwrap();
    terminal.follow(PAGE, "## Add waves", &[]);
    terminal.run("kubectl get rollout platform.shop && ready");
    terminal.run("sed -i \"s/-one'/-two', extra: field/\" deploy/apps/all.yaml && push 'Change the site' && tombolo source sync platform");
    terminal.until("value site", &["staging-two;production-one;"]);
    expect(
        terminal,
        "! tombolo source hand-back platform",
        "platform.shop is not at the newest commit",
    );
    terminal.follow(PAGE, "## Approve a commit", &[]);
    terminal.until("ready && value site", &["staging-two;production-two;"]);
    terminal.run("tombolo rollout undo platform.shop");
    terminal.until("value site", &["staging-one;production-one;"]);
    expect(
        terminal,
        "! tombolo source hand-back platform",
        "platform.shop is not at the newest commit",
    );
    terminal.run(
        "sed -i s/-two/-three/ deploy/apps/all.yaml && push 'Fix the site' && tombolo source sync platform",
    );
    terminal.until("tombolo rollout approve platform", &["approved"]);
    terminal.run(READY);

    terminal.run(&format!(
        "sed -i /approval/d waves.yaml && tombolo source set platform --rollout waves.yaml && {READY}"
    ));

    // A held release is no obstacle.
    terminal.run("kustomization extra 'path: ./extra' >> deploy/clusters/staging/all.yaml && push 'Add a release that holds'");
    expect(terminal, "! tombolo source sync platform", "1 Held");
    // It is interrupted after suspending the root, and again while the clusters release the objects.
    terminal.until(
        "! tombolo source hand-back platform --timeout 1ms",
        &["do not start Flux yet"],
    );
    terminal.follow(PAGE, "## Go back", &[]);
    terminal.run("start_flux");
    terminal.until("flux_ready", &[]);
    terminal.run(unchanged);
    // Flux has neither deleted anything nor applied the commit of its stale artifact.
    terminal.run("! grep 'garbage collection' *-kustomize.log");
    assert_eq!(terminal.run(old), "");

    terminal.run("sed -i s/medium/large/ deploy/infra/db.yaml && sed -i 's/, extra: field//' deploy/apps/all.yaml && push 'Upgrade with Flux'");
    terminal.run(
        "each -n flux-system annotate gitrepo flux-system --overwrite reconcile.fluxcd.io/requestedAt=now",
    );
    terminal.until("flux_ready && value db", &["large;large;"]);
    expect(
        terminal,
        "each -n shop get configmap site -o jsonpath={.data}",
        r#"{"v":"staging-three"}{"v":"production-three"}"#,
    );
    terminal.run(unchanged);
}

fn the_dry_run_reports_what_only_the_clusters_know(terminal: &mut Terminal) {
    terminal.run(r#"staging() { kubectl --context staging -n flux-system "$@"; }
        kustomization manual 'suspend: true' | staging apply -f - && staging patch ks infra --type merge -p 'spec: {suspend: true}' &&
        deployment helm-controller-shard flux-system "fluxcd/helm-controller', args: [--default-service-account=tenant], workingDir: '/" | staging apply -f -"#);
    e2e::contains(
        &terminal.run("! add --dry-run"),
        &[
            "in production: Flux is running",
            "flux-system/manual: it is in the cluster but not in Git",
            "flux-system/infra: it is suspended only in the cluster",
            "add --default-service-account tenant",
        ],
    );
    terminal.run("add --dry-run --build-only > built && grep -q 'image: nginx' built && ! grep -E 'hunter|aHVudGVy' built");
    assert_eq!(
        terminal.run("kubectl get sources,subscriptions,manifests -A -o name"),
        ""
    );
    terminal.run("staging delete ks/manual deploy/helm-controller-shard && staging patch ks infra --type merge -p 'spec: {suspend: null}'");
}

fn copies_follow_the_directories(terminal: &mut Terminal) {
    let copy = "tombolo source copy platform configmap/flux-system/vars";
    for (command, expected) in [
        (format!("! {copy}"), "store an empty copy with --optional"),
        (format!("{copy} --optional"), "copied for all directories"),
        (
            format!("staging create configmap vars --from-literal=a=b && {copy} --path shared"),
            "copied for 1 cluster(s)",
        ),
        (
            format!("{copy} --path clusters/{{{{.cluster.name}}}}"),
            "the clusters production lack",
        ),
        (
            "kubectl get configmaps -l apps.tombolo.io/root -o jsonpath='<{range .items[*]}{.data};{end}>'"
                .to_owned(),
            r#"<{"a":"b"};>"#,
        ),
    ] {
        expect(terminal, &command, expected);
    }
}

fn commands_refuse_by_name(terminal: &mut Terminal) {
    for (command, expected) in [
        ("rollout undo platform", "is a root"),
        ("sync platform", "is a root"),
        ("delete source platform --cascade=orphan", "source hand-back"),
        ("delete source platform.apps", "would create it again"),
        (
            "source set platform.apps --no-remote-bases",
            "set them on platform",
        ),
        (
            "source set platform --rollout <(echo 'waves: [{name: a, count: 1, aproval: true}]')",
            "aproval",
        ),
        ("source hand-back platform.apps", "its root is platform"),
    ] {
        expect(terminal, &format!("! tombolo {command}"), expected);
    }
    expect(
        terminal,
        "! script -qec 'tombolo delete source platform' /dev/null <<<n",
        "PersistentVolumeClaim shop/data (in production, staging)",
    );
    expect(terminal, "tombolo source list", "\n    platform.infra ");
}

#[test]
fn an_empty_cluster_gets_a_kind_that_a_release_defines() {
    let Some(site) = Site::enter(
        "first_hour::gitops::from_flux::an_empty_cluster_gets_a_kind_that_a_release_defines",
        &[],
    ) else {
        return;
    };
    let (terminal, _planes) = &mut start(&site, "flux", &["staging"], "");
    terminal.run("kubectl create secret generic key --from-file=age.agekey --dry-run=client -o yaml | tombolo source copy platform secret/flux-system/sops-age -f -");
    let add =
        "tombolo source add platform --url $URL --from flux --path 'clusters/{{ .cluster.name }}' --to-all";
    let refusal = terminal.run(&format!("! {add} --dry-run"));
    let flags = "--print-rights --allow apiextensions.k8s.io/customresourcedefinitions --allow example.com/tiers --allow persistentvolumes";
    e2e::contains(&refusal, &[&format!("`tombolo join {flags}`")]);
    terminal.run(&format!("tombolo join {flags} | each apply -f -"));
    let shown = terminal.until(&format!("{add} --dry-run --details"), &["+ Deployment shop/db"]);
    assert!(
        !shown.contains("+ GitRepository") && !shown.contains("shop/hook"),
        "{shown}"
    );
    terminal.run(&format!("{add} && ready && each get tier gold"));
    expect(
        terminal,
        "each -n shop get secret password -o jsonpath={.data.password} | base64 -d",
        "hunter2",
    );
}
