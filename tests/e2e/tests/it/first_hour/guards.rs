//! One table of guards for a Team and for a tenant of a Flux root, in each way that the deployer runs.
//!
//! Every attempt is something that the deployer's own permissions allow, so only the identity stops it.

use e2e::{ControlPlane, Site, contains};

use super::terminal::checkout;
use super::{Terminal, clusters, save_kubeconfig};

/// In a pod, with `--join-file`, in `Push` mode, and in a simulated member.
const CLUSTERS: [&str; 4] = ["pod", "file", "push", "member-1"];
const ATTEMPTS: [&str; 3] = ["manifest", "lookup", "hook"];

/// Who delivers.
struct Author {
    namespace: &'static str,
    /// The start of its Subscriptions' names.
    prefix: &'static str,
    refusal: &'static str,
}

const AUTHORS: [Author; 2] = [
    Author {
        namespace: "store",
        prefix: "store/",
        refusal: "Team \"store\" has only its memberRole",
    },
    Author {
        namespace: "tenant",
        prefix: "default/root.tenant.",
        refusal: "ServiceAccount tenant/deployer may not",
    },
];

fn start_hub(terminal: &mut Terminal, listen: &str, flags: &str) {
    let script = checkout().join("tests/e2e/data/guards.sh");
    terminal.run(&format!("HUB=https://{listen}; . {script:?}"));
    terminal.until(
        &format!("tombolo up --listen {listen} --without search,pools,console --allow-local-sources {flags} 2>hub.log &"),
        &["controllers running"],
    );
    terminal.run("export KUBECONFIG=.tombolo/kubeconfig");
}

/// Waits until an application's status in a cluster has the cause.
fn refuses(terminal: &mut Terminal, application: &str, cluster: &str, cause: &str) {
    terminal.until(
        &format!("! tombolo status {application} --cluster {cluster}"),
        &[cause],
    );
}

#[test]
fn teams_and_tenants_are_confined_however_the_deployer_runs() {
    let test = "first_hour::guards::teams_and_tenants_are_confined_however_the_deployer_runs";
    let Some(site) = Site::enter_with_image(test, &[]) else {
        return;
    };
    let terminal = &mut Terminal::with_charts(&site);
    let _pod = clusters(&site, terminal, ["pod"], &[]);
    start_hub(terminal, "10.77.0.1:8443", "--members 1");
    let _planes = ["file", "push"].map(|name| {
        let plane = ControlPlane::start(&site.bench, name, "api kcm");
        save_kubeconfig(terminal, &plane, name);
        plane
    });
    terminal.run(&format!(
        "join pod --image {} | kubectl --kubeconfig .kube/pod apply -f -",
        e2e::IMAGE
    ));
    terminal.run("join file >file.yaml && join push >push.yaml");
    terminal.run("agent file &");
    terminal.run("agent push --cluster-sync-mode Push --feature-gates AppPusher=true &");
    terminal.until("tombolo kubeconfig member-1 >.kube/member-1", &[]);
    for cluster in CLUSTERS {
        terminal.run(&format!(
            "inside {cluster} -n kube-system create secret generic admin --from-literal=password=platform"
        ));
    }
    terminal.until("tombolo clusters | grep -c Connected", &["4"]);
    terminal.run("create_team && deliver_as_team && deliver_as_tenant");

    for (author, cluster) in AUTHORS.iter().flat_map(|author| CLUSTERS.map(|it| (author, it))) {
        let Author {
            namespace,
            prefix,
            refusal,
        } = author;
        terminal.until(
            &format!("inside {cluster} -n {namespace} get configmaps allowed uninstall"),
            &[],
        );
        for attempt in ATTEMPTS {
            refuses(terminal, &format!("{prefix}{attempt}"), cluster, refusal);
        }
        terminal.run(&format!("! inside {cluster} -n {namespace} get configmap lookup"));
    }
    terminal.run("uninstall");
    for cluster in CLUSTERS {
        for Author { prefix, refusal, .. } in &AUTHORS {
            terminal.until(
                &format!("tombolo status {prefix}uninstall --cluster {cluster}; true"),
                &[refusal],
            );
        }
        // A retry must not get past the hook either.
        for Author {
            namespace,
            prefix,
            refusal,
        } in &AUTHORS
        {
            terminal.until(
                &format!("inside {cluster} -n {namespace} get secret sh.helm.release.v1.hook.v3"),
                &[],
            );
            refuses(terminal, &format!("{prefix}hook"), cluster, refusal);
        }
        let escaped = terminal.run(&format!(
            "inside {cluster} -n kube-system get configmaps -l escaped -o name"
        ));
        assert_eq!(escaped, "", "{cluster}");

        terminal.run(&format!(
            "tombolo kubeconfig {cluster} --kubeconfig developer >through"
        ));
        let through = "kubectl --kubeconfig through";
        terminal.run(&format!("{through} -n store get configmap allowed"));
        for outside in [
            "-n kube-system get secret admin",
            "-n tenant get configmap allowed",
        ] {
            let refusal = terminal.run(&format!("! {through} {outside}"));
            contains(
                &refusal,
                &["Forbidden", "tombolo:hub:system:serviceaccount:default:developer"],
            );
        }
    }
}

/// `kubectl proxy` presents its own client certificate, which wins over the agent's token.
#[test]
fn nothing_is_written_for_a_team_or_tenant_whose_identity_is_not_confirmed() {
    let test = "first_hour::guards::nothing_is_written_for_a_team_or_tenant_whose_identity_is_not_confirmed";
    let Some(site) = Site::enter(test, &[]) else {
        return;
    };
    let terminal = &mut Terminal::with_charts(&site);
    start_hub(terminal, "127.0.0.1:8443", "");
    for (name, port) in [("proxied", 9001), ("silent", 9002)] {
        terminal.until(
            &format!("tombolo up --data-dir {name} --listen 127.0.0.1:{port} --without scheduler,controllers,search,pools,console &"),
            &["kubeconfig:"],
        );
        terminal.run(&format!(
            "cp {name}/kubeconfig .kube/{name} && join {name} >{name}.yaml"
        ));
    }
    terminal.until(
        "kubectl --kubeconfig proxied/kubeconfig proxy --port 9003 &",
        &["Starting to serve"],
    );
    terminal.run("sed -i 's|https://127.0.0.1:9001|http://127.0.0.1:9003|' .kube/proxied");
    terminal.run("agent proxied &");
    terminal.run("agent silent &");
    terminal.until("tombolo clusters | grep -c Connected", &["2"]);
    terminal.run("inside silent delete clusterrolebinding system:basic-user");
    terminal.run("create_team && deliver_as_team && deliver_as_tenant");

    for (cluster, cause) in [
        ("proxied", "already impersonates"),
        ("silent", "did not confirm the identity"),
    ] {
        for Author {
            namespace, prefix, ..
        } in &AUTHORS
        {
            for application in ["allowed", "uninstall"] {
                refuses(terminal, &format!("{prefix}{application}"), cluster, cause);
            }
            terminal.run(&format!("! inside {cluster} -n {namespace} get configmaps,secrets -o name | grep -e allowed -e uninstall"));
        }
    }
    terminal.run("inside silent create clusterrolebinding basic --clusterrole system:basic-user --group system:authenticated");
    for Author { namespace, .. } in &AUTHORS {
        terminal.until(
            &format!("inside silent -n {namespace} get configmaps allowed uninstall"),
            &[],
        );
    }
}

#[test]
fn a_teams_helm_cannot_create_its_namespace() {
    let Some(site) = Site::enter(
        "first_hour::guards::a_teams_helm_cannot_create_its_namespace",
        &[],
    ) else {
        return;
    };
    let terminal = &mut Terminal::with_charts(&site);
    start_hub(terminal, "127.0.0.1:8443", "--members 1");
    terminal.run("create_team && tombolo kubeconfig --templates --subscription web --to-all --kubeconfig developer >templates");
    let install = "--kubeconfig templates install web repo/charts/lookup -n store";
    terminal.run("chart lookup </dev/null");
    for helm in ["helm3", "helm4"] {
        let refusal = terminal.run(&format!("! {helm} {install} --create-namespace"));
        contains(&refusal, &["namespaces", "forbidden"]);
    }
    terminal.run(&format!("helm4 {install}"));
    terminal.run("kubectl -n store wait subscription web --for=condition=Available --timeout=2m");
}

/// Kubernetes does not end a watch when its token is revoked.
#[test]
fn an_open_watch_sees_nothing_of_a_cluster_that_is_expelled_and_joins_again() {
    let test = "first_hour::guards::an_open_watch_sees_nothing_of_a_cluster_that_is_expelled_and_joins_again";
    let Some(site) = Site::enter(test, &[]) else {
        return;
    };
    let terminal = &mut Terminal::with_charts(&site);
    start_hub(terminal, "127.0.0.1:8443", "");
    terminal.until(
        "tombolo up --data-dir west --listen 127.0.0.1:9001 --without scheduler,controllers,search,pools,console &",
        &["kubeconfig:"],
    );
    terminal.run("cp west/kubeconfig .kube/west && join west >west.yaml");
    let start = "tombolo agent --join-file west.yaml --kubeconfig .kube/west 2>>west.log & AGENT=$!";
    terminal.run(start);
    terminal.until("tombolo clusters", &["Connected"]);
    terminal.run("steal_token");
    for kind in ["secrets", "descriptions", "managedclusters", "helmreleases"] {
        terminal.run(&format!(
            "kubectl --kubeconfig thief get {kind} --watch -o yaml >>seen 2>&1 &"
        ));
    }
    terminal.run("kubectl -n $OLD create secret generic canary");
    terminal.until("cat seen", &["canary"]);

    terminal.run("kubectl -n $OLD annotate managedcluster west clusters.tombolo.io/expel=true");
    terminal.run("kubectl -n $OLD delete managedcluster west --timeout=2m && kill $AGENT; wait $AGENT; true");
    terminal.run("join west >west.yaml");
    terminal.run(start);
    terminal.until("tombolo clusters", &["Connected"]);
    terminal.run("NEW=$(kubectl get managedclusters -A -o 'jsonpath={.items[0].metadata.namespace}') && test $NEW != $OLD && ! grep $NEW seen");
    for line in ["get secrets -n $NEW", "get clusterregistrationrequests"] {
        terminal.run(&format!("! kubectl --kubeconfig thief {line}"));
    }
}
