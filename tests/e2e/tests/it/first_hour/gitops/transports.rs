//! Sources on real servers, with credentials, a webhook and a Team.

mod flux_builds;
mod registries;

use e2e::Site;
use e2e::helm::{PASSWORD, Registry, USER};

use super::{Terminal, expect};

const HTTP: &str = "http://127.0.0.1:8080/deploy.git";

#[test]
fn sources_read_real_servers() {
    if !testkit::requires(&["ssh", "ssh-keygen", "setpriv"]) {
        return;
    }
    let Some(site) = Site::enter("first_hour::gitops::transports::sources_read_real_servers", &[]) else {
        return;
    };
    let terminal = &mut super::open(&site);
    super::start_hub(terminal);
    terminal.run("git init -qb main deploy");
    terminal.run("git init -q --bare -b main git/repos/deploy.git; for name in http https ssh; do setting $name one; done; push Settings");
    terminal.until("git-server.sh git 8080 8081 8082 &", &["git server ready"]);
    credentials(terminal);
    a_key_of_flux_is_converted(terminal);
    a_github_app_gets_a_token(terminal);
    artifacts(&site, terminal);
    flux_builds::generated_kustomizations_equal_those_of_flux(terminal);
    webhook(terminal);
    a_team_stays_in_its_bounds(terminal);

    expect(
        terminal,
        "git -C git/repos/deploy.git update-ref -d refs/heads/main && ! tombolo source sync http",
        "was deleted",
    );
    terminal.run("kill $(jobs -p '%git-server')");
    terminal.until("! tombolo source sync http", &["connect"]);
    has(terminal, "http", "two");
    terminal.run("kubectl get sources,events -A -o yaml > seen && ! grep -E 's3cr.t-word|wrong-word' seen hub.log && kubectl delete sources --all");
}

fn has(terminal: &mut Terminal, name: &str, value: &str) {
    terminal.until(
        &format!("member 2 get configmap {name} -o jsonpath={{.data.v}}"),
        &[value],
    );
}

fn credentials(terminal: &mut Terminal) {
    let user = "--from-file=git/ca.crt --from-literal=username=deploy";
    let (password, key) = (
        "--from-literal=password=s3cr3t-word",
        "--from-file=identity=git/identity-protected",
    );
    for (name, url, secrets) in [
        (
            "https",
            "https://127.0.0.1:8081/deploy.git",
            [
                (password.to_owned(), "certificate"),
                (
                    format!("{user} --from-literal=password=wrong-word"),
                    "Authentication failed",
                ),
                (format!("{user} {password}"), "applied"),
            ],
        ),
        (
            "ssh",
            "ssh://$(id -un)@127.0.0.1:8082$HOME/git/repos/deploy.git",
            [
                (key.to_owned(), "needs the key known_hosts"),
                (
                    format!("{key} {password} --from-literal=known_hosts=none"),
                    "Host key verification failed",
                ),
                (format!("{key} {password} --from-file=git/known_hosts"), "applied"),
            ],
        ),
    ] {
        expect(
            terminal,
            &format!("! tombolo source add {name} --url {url} --path {name} --secret {name} --to-all"),
            "not found",
        );
        for (keys, result) in secrets {
            terminal.run(&format!(
                "kubectl create secret generic {name} {keys} --dry-run=client -o yaml | kubectl apply -f -"
            ));
            expect(terminal, &format!("tombolo source sync {name} || true"), result);
        }
        has(terminal, name, "one");
    }
}

fn a_key_of_flux_is_converted(terminal: &mut Terminal) {
    let url = "ssh://$(id -un)@127.0.0.1:8082$HOME/git/repos/deploy.git";
    terminal.run(&format!("flux create secret git flux -n default --url {url} --ssh-key-algorithm ed25519 --export | kubectl apply -f -"));
    terminal
        .run("kubectl get secret flux -o jsonpath='{.data.identity\\.pub}' | base64 -d >> git/identity.pub");
    expect(
        terminal,
        &format!("tombolo source add flux --url {url} --path ssh --secret flux --to-all"),
        "applied",
    );
}

/// The API answers with the Git server's password if openssl accepts the signature.
fn a_github_app_gets_a_token(terminal: &mut Terminal) {
    let api = r#"#!/bin/sh
token=${HTTP_AUTHORIZATION#Bearer }
echo "${token##*.}==" | tr _- /+ | base64 -d > ../../signature.$$
if [ "$PATH_INFO" = /app/installations/7/access_tokens ] &&
  printf %s "${token%.*}" | openssl dgst -sha256 -prverify ../../app.pem -signature ../../signature.$$ >/dev/null
then printf 'Status: 201 Created\r\n\r\n{"token": "s3cr3t-word"}'
else printf 'Status: 401 Unauthorized\r\n\r\n{"message": "Bad credentials"}'
fi"#;
    terminal.run("mkdir -p github/cgi-bin && for key in app other; do openssl genrsa -traditional -out $key.pem 2048; done");
    std::fs::write(terminal.home.join("github/cgi-bin/api"), api).unwrap();
    terminal.run("chmod +x github/cgi-bin/api && busybox httpd -p 127.0.0.1:8083 -h github");
    let keys = "--from-file=git/ca.crt --from-literal=githubAppID=1 --from-literal=githubAppInstallationID=7 \
                --from-literal=githubAppBaseURL=http://127.0.0.1:8083/cgi-bin/api";
    for (key, result) in [("other", "Bad credentials"), ("app", "applied")] {
        terminal.run(&format!(
            "kubectl create secret generic {key} {keys} --from-file=githubAppPrivateKey={key}.pem"
        ));
        let add = format!(
            "tombolo source add {key} --url https://127.0.0.1:8081/deploy.git --path https --secret {key} --insecure --to-all"
        );
        expect(terminal, &format!("{add} || true"), result);
    }
}

fn artifacts(site: &Site, terminal: &mut Terminal) {
    let registry = Registry::private(&site.bench);
    let (url, ca) = (&registry.url, registry.ca.display());
    for version in ["1.9.0", "1.10.0", "2.0.0"] {
        terminal.run(&format!("setting oci {version} && SSL_CERT_FILE={ca} flux push artifact {url}:{version} --path deploy/oci --source {HTTP} --revision main@sha1:abc --creds {USER}:{PASSWORD}"));
    }
    terminal.run(&format!("kubectl create secret generic oci --from-file={ca} --from-literal=username={USER} --from-literal=password={PASSWORD}"));
    expect(
        terminal,
        &format!("tombolo source add oci --url {url} --ref 1.x --secret oci --to-all"),
        "main@sha1:abc",
    );
    has(terminal, "oci", "1.10.0");
    flux_builds::another_repository_gets_only_its_own_credentials(terminal, url);
}

fn webhook(terminal: &mut Terminal) {
    terminal.run("kubectl create secret generic hook --from-literal=token=shared");
    terminal.run(&format!("tombolo source add http --url {HTTP} --ref main --path http --interval 24h --webhook-secret hook --to-all"));
    terminal.run("setting http skipped && commit Skipped && setting http two && push Two");
    for (token, code) in [("other", "403"), ("shared", "202")] {
        let header = format!(
            "X-Hub-Signature-256: sha256=$(printf body | openssl sha256 -hmac {token} -r | head -c 64)"
        );
        expect(
            terminal,
            &format!("curl -sw '%{{http_code}}' -d body -H \"{header}\" 127.0.0.1:9292/sources/default/http"),
            code,
        );
    }
    has(terminal, "http", "two");
}

fn a_team_stays_in_its_bounds(terminal: &mut Terminal) {
    terminal.run("kubectl apply -f examples/teams/teams.yaml && kubectl wait team store --for=condition=Ready --timeout=2m");
    terminal.run("kubectl config set-credentials store --token $(kubectl create token store-developer) && setting team one && push Team");
    let source = |arguments: &str| format!("tombolo source {arguments} --user store -n store");
    terminal.run(&source(&format!("add team --url {HTTP} --path team --to-all")));
    terminal.until(
        "tombolo status team -n store --user store",
        &["team Available 2/2", "Team (Tester)"],
    );
    expect(
        terminal,
        &format!("! {}", source("add local --url ~/deploy --to-all")),
        "a namespace of no Team",
    );
    for (object, error) in [
        ("configmap x -n billing", "outside the namespaces"),
        (
            "clusterrolebinding x --clusterrole=cluster-admin",
            "outside the namespaces",
        ),
        ("rolebinding x --clusterrole=cluster-admin", "Team \"store\""),
    ] {
        terminal.run(&format!(
            "kubectl create {object} --dry-run=client -o yaml > deploy/team/x.yaml && push Outside"
        ));
        expect(terminal, &format!("! {}", source("sync team")), error);
    }
    terminal
        .run("kubectl --user store -n store delete sources --all && ! member 1 -n store get configmap team");
}
