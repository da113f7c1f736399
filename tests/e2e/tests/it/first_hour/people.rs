//! Administrators in member clusters: under their own names, and only for as long as they have their role.

use e2e::Site;

use super::Terminal;

const FUNCTIONS: &str = r#"
echo '{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata, verbs: [create]}]}' >policy.yaml
up() { tombolo up --data-dir $1 --listen 127.0.0.1:$2 --audit-policy-file policy.yaml --audit-log-path $1.audit "${@:3}" >$1.out & }
member() { up $1 $2 --without scheduler,controllers,search,pools,console; }
person() {
    kubectl create serviceaccount $1 && kubectl create clusterrolebinding $1 --clusterrole tombolo:fleet-admin --serviceaccount default:$1 &&
        cp hub/kubeconfig $1 && kubectl --kubeconfig $1 config set-credentials $1 --token $(kubectl create token $1) &&
        kubectl --kubeconfig $1 config set-context --current --user $1
}
door() { tombolo kubeconfig $2 --kubeconfig $1 >$1-$2 && kubectl --kubeconfig $1-$2 get ns default; }
author() { grep "$2" $1.audit | grep -o '"username":"[^"]*"' | tail -n 1; }
export KUBECONFIG=hub/kubeconfig
"#;

#[test]
fn administrators_act_under_their_names_until_they_lose_their_role() {
    let test = "first_hour::people::administrators_act_under_their_names_until_they_lose_their_role";
    let Some(site) = Site::enter(test, &[]) else {
        return;
    };
    let terminal = &mut Terminal::open(&site);
    terminal.run(&format!(
        "{FUNCTIONS} up hub 8443 --members 1 --without search,pools,console; member west 9001; member east 9002"
    ));
    terminal.until(
        "cat hub.out west.out east.out",
        &["all ready", "west/kubeconfig", "east/kubeconfig"],
    );
    terminal.run("tombolo join --name west --teams --parent-url https://127.0.0.1:8443 >west.yaml");
    terminal.run("tombolo join --name east --parent-url https://127.0.0.1:8443 >east.yaml");
    for name in ["west", "east"] {
        terminal.run(&format!(
            "tombolo agent --join-file {name}.yaml --kubeconfig {name}/kubeconfig &"
        ));
    }
    terminal.run("person alice && person bob");
    terminal.until(
        "door alice west && door bob west && door alice east && door alice member-1",
        &[],
    );
    terminal.until(
        "kubectl --kubeconfig alice-west auth whoami",
        &["tombolo:hub:system:serviceaccount:default:alice"],
    );
    terminal.until(
        "kubectl --kubeconfig alice-east auth whoami",
        &["clusternet-app-deployer"],
    );
    terminal.run("kubectl --kubeconfig alice-west create configmap note && ! kubectl --kubeconfig alice-west get clusterroles");
    terminal.until(
        "author hub /proxy/.*/configmaps; author west configmaps",
        &[
            "person-default-alice-",
            "tombolo:hub:system:serviceaccount:default:alice",
        ],
    );

    // A token opens only its own cluster, and nothing on the hub.
    let server = "--server $(kubectl --kubeconfig alice-member-1 config view -o jsonpath={..server})";
    terminal.run(&format!("! kubectl --kubeconfig alice-west {server} get ns && kubectl --kubeconfig alice-member-1 {server} get ns"));
    terminal.until(
        "! kubectl --kubeconfig alice-west --server https://127.0.0.1:8443 get secrets -A",
        &["Forbidden"],
    );
    terminal.run("! kubectl --kubeconfig alice-west --token $(kubectl -n clusternet-system create token clusternet-hub-proxy) get ns");

    terminal.run("kubectl --kubeconfig alice-member-1 run shell --image busybox && kubectl --kubeconfig alice-member-1 wait pod shell --for condition=Ready");
    terminal.run("for it in alice bob; do (kubectl --kubeconfig $it-west get configmaps -w; echo ended) >$it.watch 2>&1 & done");
    terminal.run("(kubectl --kubeconfig alice-member-1 exec -i shell -- cat < <(echo opened; sleep 1000); echo ended) >alice.shell 2>&1 &");
    terminal.until(
        "cat alice.shell; grep -c note alice.watch bob.watch",
        &["opened", "alice.watch:1", "bob.watch:1"],
    );
    terminal.run("! grep ended alice.* && kubectl delete clusterrolebinding alice");
    terminal.until(
        "! kubectl --kubeconfig alice-west get --raw /version",
        &["default:alice"],
    );
    terminal.until(
        "grep -c ended alice.watch alice.shell",
        &["alice.watch:1", "alice.shell:1"],
    );
    terminal.run("kubectl --kubeconfig bob-west create configmap later");
    terminal.until("cat bob.watch && ! grep later alice.watch", &["later"]);

    // The plugin is a stand-in that prints its arguments, and a token of the hub.
    terminal.run(r#"printf '#!/bin/sh\necho "$@" >&2; echo %s\n' "'{\"apiVersion\": \"client.authentication.k8s.io/v1\", \"kind\": \"ExecCredential\", \"status\": {\"token\": \"$(kubectl create token bob)\"}}'" >bin/kubectl-oidc_login && chmod +x bin/kubectl-oidc_login"#);
    terminal.run("login() { tombolo kubeconfig --oidc --oidc-issuer-url https://id.example.com --oidc-client-id fleet $1 >login && kubectl --kubeconfig login auth whoami; }");
    terminal.until(
        "login",
        &[
            "get-token --oidc-issuer-url=https://id.example.com --oidc-client-id=fleet",
            "Username system:serviceaccount:default:bob",
        ],
    );
    terminal.until(
        "login west && ! login east",
        &["tombolo:hub:system:serviceaccount:default:bob", "join --teams"],
    );

    // The binding stays, and also matches a new ServiceAccount of that name.
    terminal.run("! grep ended bob.watch && kubectl delete serviceaccount bob");
    let refused = "! kubectl --kubeconfig bob-west get --raw /version";
    terminal.until(refused, &["has been deleted"]);
    terminal.run("kubectl create serviceaccount bob");
    terminal.until("cat bob.watch", &["ended"]);
    terminal.until(refused, &["has been deleted"]);
}
