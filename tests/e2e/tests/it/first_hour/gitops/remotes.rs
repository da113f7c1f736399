//! Remote bases, submodules and `helmCharts` on real servers.

use std::io::Write as _;
use std::net::TcpListener;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use e2e::Site;
use e2e::helm::Registry;

use super::{Terminal, expect};

const GIT: &str = "http://127.0.0.1:8080";
const FUNCTIONS: &str = r#"
kustomization() { mkdir -p deploy/$1 && echo "$2" > deploy/$1/kustomization.yaml && push $1; }
library() { kubectl create configmap lib --from-literal=v=$1 --dry-run=client -o yaml > lib/map.yaml && git -C lib add -A && git -C lib commit -qm $1 && git -C lib push -q ~/git/repos/lib.git main; }
add() { tombolo source add $1 --url http://127.0.0.1:8080/deploy.git --path $1 --to-all "${@:2}"; }"#;

#[test]
fn sources_read_only_their_remotes() {
    let Some(site) = Site::enter(
        "first_hour::gitops::remotes::sources_read_only_their_remotes",
        &[],
    ) else {
        return;
    };
    let terminal = &mut super::releases::start(&site, "helm4", 1);
    terminal.run(FUNCTIONS);
    terminal.run("git init -qb main lib && for name in deploy lib; do git init -q --bare -b main git/repos/$name.git; done");
    terminal.run(
        "mkdir lib/base && echo 'resources: [../map.yaml]' > lib/base/kustomization.yaml && library one",
    );
    terminal.until("git-server.sh git 8080 &", &["git server ready"]);
    a_base_has_moved(terminal);
    a_submodule_is_fetched(terminal);
    a_chart_is_pulled(&site, terminal);
    an_object_moves_within_a_remote(terminal);

    terminal.run(&format!(
        "kustomization cycle 'resources: [{GIT}/deploy.git//cycle]'"
    ));
    expect(terminal, "! add cycle", "form a cycle");

    // More Sources than the controller has workers wait for a download that never ends.
    let slow = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", slow.local_addr().unwrap());
    terminal.run(&format!("kustomization stuck 'resources: [{url}/all.yaml]'"));
    let source = format!(
        "{{apiVersion: apps.tombolo.io/v1alpha1, kind: Source, metadata: {{name: stuck-%s}}, spec: {{url: '{GIT}/deploy.git', path: stuck, remotes: ['{url}'], clusterSelector: {{}}}}}}"
    );
    terminal.run(&format!(
        "printf -- \"---\\n{source}\\n\" $(seq 40) | kubectl create -f -"
    ));
    let ((mut stream, _), (_running, ended)) = (slow.accept().unwrap(), mpsc::channel::<()>());
    std::thread::spawn(move || {
        let mut bytes = &b"HTTP/1.0 200 OK\r\n\r\n"[..];
        while ended.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout)
            && stream.write_all(bytes).is_ok()
        {
            bytes = b" ";
        }
    });
    terminal.run("library two && tombolo source sync base");
    has(terminal, "lib", "two");

    terminal.run("kill $(jobs -p '%git-server') && tombolo rollout undo subscription/base");
    has(terminal, "lib", "one");
}

fn has(terminal: &mut Terminal, name: &str, value: &str) {
    terminal.until(
        &format!("member 1 get configmap {name} -o jsonpath={{.data.v}}"),
        &[value],
    );
}

fn a_base_has_moved(terminal: &mut Terminal) {
    let script = format!(
        "#!/bin/sh\nprintf 'Status: 301 Moved\\r\\nLocation: {GIT}%s?%s\\r\\n\\r\\n' \"$PATH_INFO\" \"$QUERY_STRING\""
    );
    terminal.run("mkdir -p old/cgi-bin");
    std::fs::write(terminal.home.join("old/cgi-bin/git"), script).unwrap();
    terminal.run("chmod +x old/cgi-bin/git && busybox httpd -p 127.0.0.1:8083 -h old");
    terminal.run("kustomization base 'resources: [http://127.0.0.1:8083/cgi-bin/git/lib.git//base]'");
    let mut flags = String::new();
    for prefix in ["http://127.0.0.1:8083/cgi-bin/git", GIT] {
        let flag = format!(" --remote {prefix}/lib");
        expect(
            terminal,
            &format!("! add base{flags} && kubectl delete source base"),
            &flag,
        );
        flags += &flag;
    }
    expect(terminal, &format!("add base{flags}"), "pin a tag or commit");
    has(terminal, "lib", "one");
    terminal
        .run("kubectl get subscriptionrevisions -o jsonpath={..remotes} | grep $(git -C lib rev-parse HEAD)");
}

fn an_object_moves_within_a_remote(terminal: &mut Terminal) {
    const UID: &str = "member 1 get configmap moving -o jsonpath={.metadata.uid}";
    let place = |side: &str| {
        format!(
            "for it in left right; do mkdir -p lib/$it && printf 'generatorOptions: {{disableNameSuffixHash: true}}\\nconfigMapGenerator:\\n- name: %s\\n' $it > lib/$it/kustomization.yaml; done \
         && echo '- {{name: moving, literals: [v={side}]}}' >> lib/{side}/kustomization.yaml && library one"
        )
    };
    terminal.run(&place("left"));
    terminal.run(&format!("for it in left right; do kustomization $it \"resources: [{GIT}/lib.git//$it]\" && add $it --remote {GIT}; done"));
    has(terminal, "moving", "left");
    let uid = terminal.run(UID);
    for (from, to, commit) in [
        ("left", "right", "setting other 1 && push Other"),
        ("right", "left", "true"),
    ] {
        terminal.run(&format!("{} && {commit}", place(to)));
        terminal.until(&format!("tombolo source sync {from}"), &["applied"]);
        has(terminal, "moving", to);
        assert_eq!(terminal.run(UID), uid);
    }
}

fn a_submodule_is_fetched(terminal: &mut Terminal) {
    terminal.run(&format!("git -C deploy remote add origin {GIT}/deploy.git && git -C deploy submodule add -q ../lib.git vendor/lib"));
    terminal.run("kustomization module '{namePrefix: module-, resources: [../vendor/lib/base]}'");
    expect(
        terminal,
        "! add module && kubectl delete source module",
        "submodule vendor/lib: ",
    );
    terminal.run(&format!("add module --remote {GIT}"));
    has(terminal, "module-lib", "one");
    terminal.run("tombolo plan -f deploy --subscription module");
}

fn a_chart_is_pulled(site: &Site, terminal: &mut Terminal) {
    let registry = Registry::public(&site.bench);
    let url = &registry.url;
    terminal.run("mkdir -p web/templates && echo '{apiVersion: v2, name: web, version: 1.2.0}' > web/Chart.yaml && echo 'v: default' > web/values.yaml");
    terminal.run("kubectl create configmap chart --from-literal='v={{ .Values.v }}' --from-literal='key={{ randAlpha 20 }}' --dry-run=client -o yaml > web/templates/map.yaml");
    terminal.run(r#"echo '{"$ref": "http://127.0.0.1:1/schema.json"}' > web/values.schema.json"#);
    terminal.run(&format!(
        "helm package web && helm push web-1.2.0.tgz {url} --plain-http"
    ));
    terminal.run(&format!("kustomization chart 'helmCharts: [{{name: web, version: 1.x, repo: {url}, valuesInline: {{v: inline}}}}]'"));
    expect(
        terminal,
        &format!("add chart --insecure --remote {url}"),
        "generates a new value",
    );
    has(terminal, "chart", "inline");
}
