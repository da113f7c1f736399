//! Helm, kubectl and Flux's library wait for all clusters.

use e2e::Site;

use super::{PAGE, Terminal, expect};

const SHOP: &str = "KUBECONFIG=shop.kubeconfig";
const BREAK_ONE: &str = "echo 'apiVersion: apps.tombolo.io/v1alpha1
kind: Override
metadata: {name: bad}
spec:
  subscription: shop
  clusterSelector: {matchLabels: {clusters.clusternet.io/cluster-name: member-2}}
  target: {kind: Deployment, name: shop}
  patch: {spec: {replicas: 3, template: {metadata: {annotations: {members.tombolo.io/fail: NotReady}}}}}' | kubectl apply -f -";

#[test]
fn tools_fail_with_one_bad_cluster() {
    if !super::requires_lua() {
        return;
    }
    let Some(site) = Site::enter(
        "first_hour::gitops::waiting::tools_fail_with_one_bad_cluster",
        &[],
    ) else {
        return;
    };
    let terminal = &mut super::open(&site);
    super::start_hub(terminal);
    terminal.follow(
        PAGE,
        "## Flux, Argo CD and Helm",
        &[("kubectl --kubeconfig shop.kubeconfig get", &["shop 1/1 1 1"])],
    );
    terminal.until("tombolo rollout history shop", &["added"]);
    for (edit, not, timeout, tag) in [
        (BREAK_ONE, "!", "5s", "bad"),
        ("kubectl delete override bad", "", "2m", "good"),
    ] {
        terminal.run(edit);
        let mut wait = |command: &str, failure, success| {
            expect(
                terminal,
                &format!("{not} {SHOP} {command} {timeout}"),
                if not.is_empty() { success } else { failure },
            );
        };
        wait(
            &format!("helm upgrade shop ./shop --set image.tag={tag} --force-conflicts --wait --timeout"),
            "deadline",
            "deployed",
        );
        wait(
            "kubectl rollout status deployment/shop --timeout",
            "timed out",
            "successfully rolled out",
        );
        let manifest =
            format!("{SHOP} helm get manifest shop | sed 's/^metadata:/&\\n  namespace: default/' ");
        wait(
            &format!("fluxwait <({manifest} )"),
            "timeout waiting for",
            "healthy",
        );
        let subscription = "apiVersion: apps.clusternet.io/v1alpha1\nkind: Subscription\nmetadata: {name: shop, namespace: default}";
        wait(
            &format!("fluxwait <(echo '{subscription}')"),
            "timeout waiting for",
            "healthy",
        );
    }
    expect(
        terminal,
        "member 2 get deployment shop -o jsonpath={..image}",
        "good",
    );
    terminal.run("tombolo rollout undo shop --to-revision 1");
    terminal.until("member 2 get deployment shop -o jsonpath={..image}", &["1.16.0"]);
    other_kinds(terminal);
    a_config_map_waits_for_its_wave(terminal);
}

fn a_config_map_waits_for_its_wave(terminal: &mut Terminal) {
    let wait = |value, timeout| {
        format!(
            "KUBECONFIG=conf fluxwait <(kubectl -n default create configmap conf --from-literal a={value} --dry-run=client -o yaml) {timeout}"
        )
    };
    terminal.run("tombolo kubeconfig --templates --subscription conf --to-all > conf");
    terminal.run(&format!("{} && member 3 get configmap conf", wait(1, "2m")));
    terminal.run("echo 'apiVersion: apps.tombolo.io/v1alpha1
kind: Rollout
metadata: {name: conf}
spec: {subscription: conf, waves: [{count: 1, approval: true}]}' | kubectl apply -f - && tombolo rollout status conf -w");
    expect(terminal, &format!("! {}", wait(2, "4s")), "timeout waiting for");
    // The status that is shown meanwhile can be sent back.
    terminal.until(
        "kubectl --kubeconfig conf get configmap conf -o yaml | kubectl --kubeconfig conf replace -f -",
        &[],
    );
    terminal.until("tombolo rollout approve conf", &[]);
    expect(
        terminal,
        &format!(
            "{} && member 3 get configmap conf -o jsonpath=a={{.data.a}}",
            wait(2, "2m")
        ),
        "a=2",
    );
}

const OTHERS: &str = "pods='selector: {matchLabels: {app: $kind}}, template: {metadata: {labels: {app: $kind}}, spec: {containers: [{name: a, image: nginx}]}}'
{ for kind in StatefulSet DaemonSet; do echo \"apiVersion: apps/v1
kind: $kind
metadata: {name: other, namespace: default}
spec: {${pods//\\$kind/$kind}}
---\"; done; echo 'apiVersion: v1
kind: Service
metadata: {name: other, namespace: default}
spec: {type: LoadBalancer, ports: [{port: 80}]}'; } > others.yaml
tombolo apply -f others.yaml --subscription others --to-all && tombolo kubeconfig --templates --subscription others > others";

fn other_kinds(terminal: &mut Terminal) {
    terminal.run(OTHERS);
    terminal.run("kubectl --kubeconfig others rollout status statefulset/other daemonset/other --timeout 2m");
    terminal.run("KUBECONFIG=others fluxwait others.yaml 2m");
    terminal.run(r#"kubectl annotate subscription others apps.tombolo.io/health-checks='[{apiVersion: v1, kind: Service, failed: "spec.type == \"LoadBalancer\"", current: "true"}]'"#);
    terminal.until(
        "! KUBECONFIG=others fluxwait others.yaml 2m",
        &["Service/default/other", "Failed"],
    );
    expect(
        terminal,
        "kubectl get subscription others -o json | argocd-health.sh",
        "Degraded",
    );
}
