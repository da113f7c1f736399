//! `examples/addons`, and what happens to that stack later.

use e2e::{Site, contains};

use super::Terminal;

const MEMBER: &str = "kubectl --kubeconfig member";

#[test]
fn a_stack_is_installed_upgraded_and_removed_in_order() {
    let Some(site) = Site::enter(
        "first_hour::addons::a_stack_is_installed_upgraded_and_removed_in_order",
        &[],
    ) else {
        return;
    };
    let terminal = &mut Terminal::open(&site);
    terminal.follow(
        "examples/addons/README.md",
        "# A stack of add-ons",
        &[
            ("examples/addons/serve-charts.sh", &["Serving HTTP"]),
            ("tombolo up", &["Ctrl-C stops everything"]),
            ("tombolo apply", &["no CRD for ClusterIssuer"]),
            (
                "tombolo explain",
                &["production waiting for the approval of wave production"],
            ),
            ("tombolo render", &["host: member-2.us.example.com"]),
            ("tombolo plan", &["1.0.0 -> 1.1.0"]),
            ("tombolo rollout status", &["WaitingForApproval"]),
            ("tombolo rollout status", &["Complete: wave 2/2"]),
        ],
    );
    terminal.run("tombolo kubeconfig member-2 > member");
    secret_values_stay_secret(terminal);
    drift_is_reported_and_repaired(terminal);
    a_wrong_scope_is_reported_and_deletes_nothing(terminal);
    a_restart_writes_nothing(terminal);

    terminal.run("kubectl delete subscription certs --wait=false");
    terminal.until(
        "tombolo status certs || true",
        &["waiting for the removal of Subscription default/issuers"],
    );
    terminal.run(&format!("{MEMBER} -n certs get deployment certs"));
    terminal.run("tombolo delete -f examples/addons");
    let left = terminal.run(&format!("{MEMBER} get namespaces,crds -o name"));
    assert!(
        !["certs", "ingress", "monitoring"]
            .iter()
            .any(|it| left.contains(it)),
        "{left}"
    );
}

fn has_token(terminal: &mut Terminal, token: &str) {
    terminal.until(
        &format!("{MEMBER} -n monitoring get secret monitoring -o jsonpath={{.data.TOKEN}} | base64 -d"),
        &[token],
    );
}

fn secret_values_stay_secret(terminal: &mut Terminal) {
    has_token(terminal, "example-token");
    terminal.run("kubectl delete secret monitoring");
    terminal.until(
        "! tombolo status monitoring",
        &["Secret default/monitoring does not exist"],
    );
    terminal
        .run("kubectl create secret generic monitoring --from-literal=values.yaml='token: rotated-token'");
    has_token(terminal, "rotated-token");
    let shown = terminal.run(
        "tombolo render monitoring --cluster member-2 && tombolo plan -f upgrade.yaml && kubectl get descriptions,helmreleases -A \
         -o jsonpath='{..spec.raw[*]} {..spec.overrides}' | tr ' ' '\\n' | base64 -d",
    );
    contains(&shown, &["key values.yaml (masked)", r#"{"cluster":"member-2"}"#]);
    assert!(!shown.contains("rotated-token"), "{shown}");
}

fn drift_is_reported_and_repaired(terminal: &mut Terminal) {
    let replicas =
        |name| format!("{MEMBER} -n {name} get deployment {name} -o jsonpath=replicas={{.spec.replicas}}");
    terminal.run("kubectl wait subscriptions --all --for=condition=Available --timeout=3m");
    terminal.run(&format!("{MEMBER} -n monitoring delete secret monitoring"));
    for name in ["certs", "monitoring"] {
        terminal.run(&format!(
            "{MEMBER} -n {name} scale deployment {name} --replicas=2"
        ));
    }
    terminal.until(&replicas("certs"), &["replicas=1"]);
    terminal.until(
        "tombolo status",
        &[
            "Secret monitoring/monitoring is missing",
            "differs in .spec.replicas",
            "tombolo sync monitoring",
        ],
    );
    terminal.run("tombolo sync monitoring");
    has_token(terminal, "rotated-token");
    terminal.until(&replicas("monitoring"), &["replicas=1"]);
    terminal.until("tombolo status", &["No problems"]);
}

fn a_wrong_scope_is_reported_and_deletes_nothing(terminal: &mut Terminal) {
    let apply = |metadata| {
        format!(
            "echo '{{apiVersion: certs.example.com/v1, kind: ClusterIssuer, metadata: {{{metadata}}}}}' | tombolo apply -f - --subscription extra --to-all --depends-on certs"
        )
    };
    terminal.run(&apply("name: extra"));
    let uid = format!("{MEMBER} get clusterissuer extra -o jsonpath={{.metadata.uid}}");
    let before = terminal.until(&uid, &[]);
    terminal.run(&apply("name: extra, namespace: certs"));
    terminal.until("! tombolo status extra", &["its kind is cluster-scoped"]);
    terminal.run("tombolo rollout undo extra");
    terminal.until("tombolo status", &["No problems"]);
    assert_eq!(terminal.run(&uid), before);
    contains(
        &terminal.run(&format!("! {},extra", apply("name: extra"))),
        &["form a cycle"],
    );
    terminal.run("kubectl delete subscription extra");
}

fn a_restart_writes_nothing(terminal: &mut Terminal) {
    let versions = "kubectl get bases -A -o jsonpath={..resourceVersion} && kubectl get descriptions -A -o jsonpath={..metadata.generation}";
    let before = terminal.run(versions);
    terminal.run("pid=$(jobs -p '%tombolo up'); kill $pid; wait $pid");
    terminal.until("tombolo up --demo &", &["Ctrl-C stops everything"]);
    // The last sync is not repeated either.
    terminal.until(
        &format!("{MEMBER} -n monitoring scale deployment monitoring --replicas=2"),
        &[],
    );
    terminal.until("tombolo status", &["differs in .spec.replicas"]);
    assert_eq!(terminal.run(versions), before);
}
