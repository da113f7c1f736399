//! Who is who, who may what, and what is recorded of it: the same questions to `tombolo up` and to a real kube-apiserver
//! with the same flags get the same answers.

mod audit;
mod nodes;
mod oidc;
mod server;
mod users;

use std::process::Command;

use e2e::{Bench, ControlPlane, Up};
use serde_json::Value;

use server::{Server, output};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// Questions, each with its answer.
type Answers = Vec<(String, Value)>;

#[test]
fn identities_permissions_and_audit_events_are_those_of_kubernetes() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    let provider = oidc::Provider::start(folder.path());
    let (our_log, real_log) = (folder.path().join("ours.log"), folder.path().join("real.log"));
    let flags = |log| format!("{} {}", provider.flags(), audit::flags(log));
    let plane = ControlPlane::start_with(&bench, "identities", "api", &flags(&real_log));
    // Node pools grant nodes more than Kubernetes does.
    let our_flags = flags(&our_log) + " --without=pools";
    let mut up = Up::start(&bench, &our_flags.split(' ').collect::<Vec<_>>());
    let ours = Server::new(&bench, &up.data().join("kubeconfig"), "front-proxy-client");
    let real = Server::new(&bench, &plane.kubeconfig(), "front-proxy");

    let [here, there] = [(&ours, &our_log), (&real, &real_log)].map(|(server, log)| {
        has_the_default_roles(&bench, server);
        server
            .kubectl
            .with_input("create --validate=false -f -", include_str!("objects.yaml"));
        [
            provider.answers(server),
            nodes::answers(server),
            users::bound_tokens(server),
            users::other_credentials(server),
            users::escalation(server),
            audit::events(server, log),
        ]
        .concat()
    });
    let differing = here.iter().zip(&there).filter(|(here, there)| here != there);
    let told =
        differing.map(|((what, here), (_, there))| format!("{what}\n  here:  {here}\n  there: {there}"));
    let differences: Vec<String> = told.collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert_eq!(here.len(), there.len());

    users::a_secrets_token_is_tracked_and_can_be_suspended(&ours);
    let token = ours.kubectl.run("-n shop create token robot");
    ours.kubectl
        .run("delete clusterrolebinding system:kube-scheduler");
    ours.kubectl
        .run("patch clusterrolebinding system:monitoring -p {\"subjects\":null}");
    up.stay_here(&["--rotate-service-account-key", "--tls-san=hub.example.com"]);
    up.restart();
    has_the_default_roles(&bench, &ours);
    assert_eq!(
        ours.owner_of(token.trim())["username"],
        "system:serviceaccount:shop:robot"
    );
    let keys = ours
        .kubectl
        .run("--tls-server-name hub.example.com get --raw /openid/v1/jwks");
    assert_eq!(keys.matches("\"kid\"").count(), 2);
    for program in ["kube-controller-manager", "kube-scheduler"] {
        let kubectl = bench.kubectl(up.data().join(format!("{program}.kubeconfig")));
        e2e::contains(&kubectl.run("auth whoami"), &[&format!("system:{program}")]);
    }
}

fn has_the_default_roles(bench: &Bench, server: &Server) {
    let mut script = Command::new("bash");
    script
        .arg(format!("{ROOT}/tests/realkube/default-roles.sh"))
        .arg(&server.kubeconfig)
        .env("KUBECACHEDIR", bench.kubectl_cache());
    let found = output(script.arg(bench.realkube.join("bin/kubectl")));
    let table = std::fs::read_to_string(format!(
        "{ROOT}/crates/plane/apiserver/src/bootstrap_policy/roles.txt"
    ));
    assert_eq!(String::from_utf8(found).unwrap(), table.unwrap());
}
