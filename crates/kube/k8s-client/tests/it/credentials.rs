//! Tests kubeconfig credentials: tokens, token files and exec plugins.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::join_all;
use k8s_client::{Client, Connection, Trust};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::server::{Options, Server, body, client, echo, error_chain, rerun_in_subprocess, target};

const EXEC_API_VERSION: &str = "client.authentication.k8s.io/v1";

/// An exec plugin that prints the test's latest output and records its input on each run.
struct Plugin {
    dir: TempDir,
}

impl Plugin {
    fn new(status: Value) -> Self {
        let plugin = Self {
            dir: tempfile::tempdir().unwrap(),
        };
        plugin.set_output(status);
        plugin
    }

    fn set_output(&self, status: Value) {
        let output = json!({"apiVersion": EXEC_API_VERSION, "kind": "ExecCredential", "status": status});
        std::fs::write(self.dir.path().join("output"), output.to_string()).unwrap();
    }

    fn exec(&self) -> Value {
        let mut exec =
            shell_plugin(r#"cd "$FOLDER"; printf '%s\n' "$KUBERNETES_EXEC_INFO" >> runs; cat output"#);
        exec["env"] = json!([{"name": "FOLDER", "value": self.dir.path()}]);
        exec["provideClusterInfo"] = json!(true);
        exec
    }

    fn runs(&self) -> Vec<Value> {
        let runs = std::fs::read_to_string(self.dir.path().join("runs")).unwrap_or_default();
        runs.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }
}

fn shell_plugin(script: &str) -> Value {
    json!({"apiVersion": EXEC_API_VERSION, "command": "sh", "args": ["-c", script], "interactiveMode": "Never"})
}

async fn authorization(client: &Client) -> Value {
    client.get_path("/").await.unwrap()["authorization"].take()
}

async fn provoke_401(client: &Client) {
    assert!(client.get_path("/401").await.unwrap_err().is_unauthorized());
}

#[tokio::test]
async fn the_credential_is_chosen_as_kubectl_chooses_it() {
    let (server, plugin) = (Server::start_echo().await, Plugin::new(json!({"token": "exec"})));
    let (file, missing) = (plugin.dir.path().join("token"), plugin.dir.path().join("gone"));
    std::fs::write(&file, "file\n").unwrap();
    for (user, expected) in [
        (json!({"tokenFile": file}), json!("Bearer file")),
        (
            json!({"tokenFile": file, "token": "inline"}),
            json!("Bearer file"),
        ),
        (
            json!({"tokenFile": missing, "token": "inline"}),
            json!("Bearer inline"),
        ),
        (
            json!({"tokenFile": "", "token": "inline"}),
            json!("Bearer inline"),
        ),
        (
            json!({"token": "inline", "exec": plugin.exec()}),
            json!("Bearer inline"),
        ),
        (
            json!({"token": "", "client-certificate": "", "exec": plugin.exec()}),
            json!("Bearer exec"),
        ),
        (json!({"username": "u", "password": "p"}), json!("Basic dTpw")),
        (
            json!({"auth-provider": {"name": "oidc", "config": {"id-token": "id"}}}),
            json!("Bearer id"),
        ),
        (json!({"token": ""}), json!(null)),
    ] {
        assert_eq!(
            authorization(&server.client(user.clone()).await).await,
            expected,
            "{user}"
        );
    }
    assert_eq!(plugin.runs().len(), 1);
}

#[tokio::test]
async fn a_token_file_is_read_again_after_a_401() {
    let (server, file) = (
        Server::start_echo().await,
        tempfile::NamedTempFile::new().unwrap(),
    );
    std::fs::write(&file, "one").unwrap();
    let client = server.client(json!({"tokenFile": file.path()})).await;
    for content in ["two", ""] {
        std::fs::write(&file, content).unwrap();
        provoke_401(&client).await;
        assert_eq!(authorization(&client).await, "Bearer two");
    }
}

#[tokio::test]
async fn a_plugin_runs_once_and_again_after_a_401_or_expiry() {
    let (server, plugin) = (Server::start_echo().await, Plugin::new(json!({"token": "one"})));
    let client = server.client(json!({"exec": plugin.exec()})).await;
    let assert_sends = async |token: &str, runs: usize| {
        let clients = [client.clone(), client.clone(), client.with_prefix("/member")];
        assert_eq!(join_all(clients.iter().map(authorization)).await, [token; 3]);
        assert_eq!(plugin.runs().len(), runs);
    };
    assert_sends("Bearer one", 1).await;
    let spec = &plugin.runs()[0]["spec"];
    assert_eq!(spec["interactive"], false);
    assert_eq!(spec["cluster"]["server"], client.server());

    plugin.set_output(json!({"token": "two", "expirationTimestamp": "2001-01-01T00:00:00Z"}));
    provoke_401(&client).await;
    assert_eq!(authorization(&client).await, "Bearer two");

    plugin.set_output(json!({"token": "three", "expirationTimestamp": "3001-01-01T00:00:00Z"}));
    assert_sends("Bearer three", 3).await;
    assert_sends("Bearer three", 3).await;
}

#[tokio::test]
async fn a_plugins_new_certificate_is_presented_on_a_new_connection() {
    let (server, plugin) = (Server::start_echo().await, Plugin::new(json!({})));
    let issue = || {
        let issued = rcgen::generate_simple_self_signed([]).unwrap();
        plugin.set_output(json!({
            "clientCertificateData": issued.cert.pem(),
            "clientKeyData": issued.signing_key.serialize_pem(),
            "expirationTimestamp": "2001-01-01T00:00:00Z",
        }));
        STANDARD.encode(issued.cert.der())
    };
    let first = issue();
    let client = server.client(json!({"exec": plugin.exec()})).await;
    for _ in 0..2 {
        assert_eq!(client.get_path("/").await.unwrap()["certificate"], first);
    }
    let second = issue();
    assert_eq!(client.get_path("/").await.unwrap()["certificate"], second);
    assert_eq!(server.connections(), 2);
}

#[tokio::test]
async fn a_plugins_stderr_reaches_the_user() {
    if std::env::var("TEST_RERUN").is_err() {
        let stderr = rerun_in_subprocess(
            "credentials::a_plugins_stderr_reaches_the_user",
            &[("TEST_RERUN", "1")],
        )
        .await;
        assert_eq!(stderr, "log in first\n");
        return;
    }
    let user = json!({"exec": shell_plugin("echo log in first >&2; exit 3")});
    let error = client(json!({"server": "http://127.0.0.1:1"}), user)
        .await
        .unwrap_err();
    assert!(
        error.ends_with("exec plugin \"sh\": it failed with exit status: 3"),
        "{error}"
    );
}

#[tokio::test]
async fn errors_name_the_invalid_field_without_leaking_secrets() {
    let valid = json!({"server": "http://127.0.0.1:1"});
    let with = |field: &str, value: &str| json!({"server": "http://127.0.0.1:1", field: value});
    let missing = json!({
        "apiVersion": EXEC_API_VERSION, "command": "no-such-plugin", "installHint": "Install it with apt.",
    });
    let printing = |output: &str| json!({"exec": shell_plugin(&format!("echo '{output}'"))});
    let clusters = [
        (
            with("server", "127.0.0.1:6443"),
            "server: \"127.0.0.1:6443\" is not a URL",
        ),
        (with("server", "/path"), "server: \"/path\""),
        (with("server", "ftp://u:secret@host"), "server: \"host\""),
        (with("server", "https://a b"), "server: \"https://a b\""),
        (json!({}), "server: \"\""),
        (with("tls-server-name", "a b"), "tls-server-name: \"a b\""),
        (
            with("proxy-url", "ftp://u:secret@proxy"),
            "proxy-url: the URL of \"proxy/\" needs",
        ),
    ];
    let users = [
        (
            json!({"token": "secret\n"}),
            "token: the token contains a newline",
        ),
        (json!({"tokenFile": "/no/such/file"}), "tokenFile /no/such/file: "),
        (
            json!({"auth-provider": {"name": "oidc", "config": {"id-token": "secret\n"}}}),
            "id-token: ",
        ),
        (json!({"client-certificate-data": "AAAA"}), "client-key: "),
        (
            json!({"client-certificate-data": "AAAA", "client-key-data": "secret!"}),
            "client-key-data: ",
        ),
        (json!({"exec": missing}), "not found\n\nInstall it with apt."),
        (printing("secret"), "its output is not an ExecCredential"),
        (
            printing("{apiVersion: v0, status: {token: secret}}"),
            "returned apiVersion \"v0\"",
        ),
        (
            printing(&format!(
                "{{apiVersion: {EXEC_API_VERSION}, status: {{clientKeyData: secret}}}}"
            )),
            "status needs a token",
        ),
    ];
    let clusters = clusters.map(|(cluster, expected)| (cluster, json!({}), expected));
    let users = users.map(|(user, expected)| (valid.clone(), user, expected));
    for (cluster, user, expected) in clusters.into_iter().chain(users) {
        let error = client(cluster, user).await.unwrap_err();
        assert!(error.contains(expected) && !error.contains("secret"), "{error}");
    }
    for (server, token, expected) in [
        ("parent:6443", "", "server: "),
        ("https://parent", "a\nb", "token: "),
    ] {
        let connection = Connection {
            server: server.into(),
            trust: Trust::Insecure,
            token: token.into(),
        };
        let error = error_chain(Client::from_token(&connection).unwrap_err());
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_service_accounts_client_sends_only_its_token_and_renews_that_after_a_401() {
    let issued = Arc::new(AtomicUsize::new(0));
    let server = Server::start(Options::default(), move |request| {
        if request.uri().path() != "/api/v1/namespaces/system/serviceaccounts/agent/token" {
            assert!(!request.headers().contains_key("impersonate-user"));
            return echo(request);
        }
        assert_eq!(request.headers()["authorization"], "Bearer admin");
        let token = format!("agent-{}", issued.fetch_add(1, Ordering::Relaxed));
        http::Response::new(body(json!({"status": {"token": token}}).to_string()))
    })
    .await;
    let admin = target(server.cluster(json!({})), json!({"token": "admin", "as": "root"}))
        .await
        .unwrap();
    admin.client.impersonating("tenant", &[]).unwrap_err();
    let agent = admin.service_account_client("system", "agent").await.unwrap();
    agent.impersonating("tenant", &[]).unwrap();
    assert_eq!(
        join_all([&agent; 2].map(authorization)).await,
        ["Bearer agent-0"; 2]
    );
    provoke_401(&agent).await;
    assert_eq!(authorization(&agent).await, "Bearer agent-1");
}
