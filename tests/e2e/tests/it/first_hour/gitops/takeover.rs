//! The shortest takeover from each tool. `from_flux` and `from_argocd` follow the whole guides.

use e2e::Site;
use serde_json::{Value, json};

use super::charts::{has, write};
use super::roots::{ADD, kustomization};
use super::{expect, from_argocd, from_flux, releases};

const UNCHANGED: &str = "identities | diff before -";

fn document(api_version: &str, kind: &str, name: &str, labels: &Value, mut object: Value) -> String {
    object["apiVersion"] = json!(api_version);
    object["kind"] = json!(kind);
    object["metadata"] = json!({"name": name, "namespace": "default"});
    if !labels.is_null() {
        object["metadata"]["labels"] = labels.clone();
    }
    format!("---\n{object}\n")
}

fn map(name: &str, labels: &Value, data: &Value) -> String {
    document("v1", "ConfigMap", name, labels, json!({"data": data}))
}

fn workload(labels: &Value) -> String {
    let pod = json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "main", "image": "nginx:1.28"}]}});
    let deployment = json!({"spec": {"selector": {"matchLabels": {"app": "web"}}, "template": pod}});
    let claim =
        json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    document("apps/v1", "Deployment", "web", labels, deployment)
        + &document("v1", "PersistentVolumeClaim", "data", labels, claim)
}

/// kubectl and Helm stand in for Flux's controllers, which take too long to build.
#[test]
fn what_flux_has_left_is_not_replaced() {
    const RELEASE: &str = "--- {apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: db, namespace: default}, \
        spec: {chart: {spec: {chart: ./chart, sourceRef: {kind: GitRepository, name: flux-system, namespace: flux-system}}}}}";
    const IDENTITIES: &str = r#"identities() {
        member 1 get deploy/web pvc/data cm/site cm/db -o jsonpath='{range .items[*]}{.metadata.uid} {.spec.template}{"\n"}{end}' &&
        member 1 get secrets -l owner=helm -o name; }"#;
    const READY: &str = "kubectl wait source r --for=condition=Ready --timeout=2m";
    let Some(site) = Site::enter(
        "first_hour::gitops::takeover::what_flux_has_left_is_not_replaced",
        &[],
    ) else {
        return;
    };
    let terminal = &mut releases::start(&site, "helm4", 1);
    let of_kustomization = json!({"kustomize.toolkit.fluxcd.io/name": "web", "kustomize.toolkit.fluxcd.io/namespace": "flux-system"});
    let of_release =
        json!({"helm.toolkit.fluxcd.io/name": "db", "helm.toolkit.fluxcd.io/namespace": "default"});
    let none = Value::Null;
    let data = json!({"v": "one", "extra": "field"});
    let maps = |labels: &Value| map("site", labels, &data) + &map("old", labels, &data);
    let chart = "{apiVersion: v2, name: db, version: 1.0.0}";
    write(
        terminal,
        &[
            ("deploy/top/all.yaml", &kustomization("web", "path: web")),
            ("deploy/web/workload.yaml", &workload(&none)),
            ("deploy/web/maps.yaml", &maps(&none)),
            ("deploy/web/release.yaml", RELEASE),
            ("deploy/chart/Chart.yaml", chart),
            ("deploy/chart/templates/all.yaml", &map("db", &none, &data)),
            (
                "flux/applied.yaml",
                &(workload(&of_kustomization) + &maps(&of_kustomization)),
            ),
            ("flux/chart/Chart.yaml", chart),
            ("flux/chart/templates/all.yaml", &map("db", &of_release, &data)),
        ],
    );
    terminal.run("member 1 apply --server-side --field-manager kustomize-controller -f flux/applied.yaml");
    terminal.run("helm --kubeconfig member -n default install db ./flux/chart");
    terminal.run(IDENTITIES);
    expect(terminal, "identities | tee before", "sh.helm.release.v1.db.v1");

    terminal.run(&format!(
        "commit one && tombolo {ADD} --from flux --path top && {READY}"
    ));
    has(terminal, 1, "deploy web", "applied-hash");
    terminal.run(UNCHANGED);

    // The root now removes the fields and objects that Flux has applied.
    write(
        terminal,
        &[("deploy/web/maps.yaml", &map("site", &none, &json!({"v": "two"})))],
    );
    terminal.run(&format!("commit two && tombolo source sync r && {READY}"));
    terminal.until("member 1 get cm site -o jsonpath={.data}", &[r#"{"v":"two"}"#]);
    terminal.until("! member 1 get cm old", &["NotFound"]);
    terminal.run(UNCHANGED);
}

#[test]
fn what_argo_cd_has_delivered_is_not_replaced() {
    let Some(site) = Site::enter(
        "first_hour::gitops::takeover::what_argo_cd_has_delivered_is_not_replaced",
        &[],
    ) else {
        return;
    };
    let (terminal, _planes) = &mut from_flux::start(&site, "argocd", &["staging"], "--allow-all");
    terminal.run(from_argocd::FUNCTIONS);
    terminal.run("serve_argocd && install_argocd staging annotation && start_argocd");
    terminal.until("argocd_ready apps blog shop wiki", &[]);
    expect(
        terminal,
        "kill $PIDS; wait $PIDS; identities | tee before",
        "Pod db-0",
    );
    terminal.run("each -n argocd scale statefulset/argocd-application-controller deployment/argocd-applicationset-controller --replicas=0");

    terminal.run(
        "tombolo source add platform --url $URL --from argocd --path 'clusters/{{ .cluster.name }}' \
         --argocd-application apps --argocd-prune --to-all",
    );
    terminal.until(
        "ready && each -n shop get statefulset db -o yaml",
        &["applied-hash"],
    );
    terminal.run(UNCHANGED);
    assert_eq!(
        terminal.run("runs"),
        "presync sync postsync;",
        "no hook has run again"
    );

    terminal.run("sed -i 's/, first: a//' deploy/sites/blog/site.yaml && deliver 'Remove a field'");
    terminal.until("data blog", &["oneb;"]);
    terminal.run(UNCHANGED);
}
