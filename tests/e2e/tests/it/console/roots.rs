//! A root and its applications, in the browser.

use e2e::{Bench, Browser, ENTER, Up, wait_for};

use super::{LIMIT, check_page, login_in};

const REPOSITORY: &str = r#"
mkdir top apps web broken legacy
ks() { echo "--- {apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: $1, namespace: flux-system}, spec: {path: ./$1, prune: true, sourceRef: {kind: GitRepository, name: flux-system}, $2}}"; }
ks apps >top/all.yaml
{ ks web 'postBuild: {substitute: {COLOR: "<b>green</b>", DB_PASSWORD: hunter2}}'; ks broken 'kubeConfig: {secretRef: {name: a}}'; ks legacy; } >apps/all.yaml
echo '{apiVersion: v1, kind: ConfigMap, metadata: {name: web, namespace: default}, data: {color: "${COLOR}"}}' >web/all.yaml
cat >>apps/all.yaml <<END
--- {apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: db, namespace: default}, spec: {values: {replicas: 3, auth: {password: hunter2}}}}
END
touch broken/all.yaml legacy/all.yaml
git init -qb main && git add . && git -c user.name=Tester -c user.email=tester@example.com commit -qm 'Add the shop'
"#;

#[test]
fn a_root_has_a_tree_and_an_application_its_definition() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let up = Up::start(
        &bench,
        &[
            "--members",
            "1",
            "--without",
            "search,pools",
            "--allow-local-sources",
        ],
    );
    let Some(browser) = Browser::start(up.folder.path()) else {
        return;
    };
    let repository = tempfile::tempdir().unwrap();
    let written = std::process::Command::new("sh")
        .args(["-ec", REPOSITORY])
        .current_dir(&repository)
        .status();
    assert!(written.unwrap().success());
    let add = format!(
        "source add platform --url {} --from flux --path top --to-all --exclude legacy --exclude db --wait=false",
        repository.path().display()
    );
    up.ours(&Vec::from_iter(add.split(' ')));
    let (login, origin) = wait_for("the console's URL", LIMIT, || login_in(&up.process.output()));
    let has_no_secret = || {
        assert!(
            !browser
                .evaluate("document.documentElement.outerHTML")
                .to_string()
                .contains("hunter")
        )
    };
    browser.open(&login);
    browser.open(&format!("{origin}/applications"));
    browser.await_text("#roots", "platform.web");
    browser.await_text("#heading .error", "1 not synced");
    check_page(&browser, "roots");
    let root = "a[href$='/platform']";
    browser.press(root, ENTER);
    for (name, expected) in [
        ("web", "flux-system/web Synced Available"),
        ("legacy", "Excluded"),
        ("broken", "Held"),
    ] {
        wait_for(name, LIMIT, || {
            let row = format!(
                "document.querySelector('#applications tr:has(.depth-3 a[href$={name}])')?.innerText.split(/\\s+/).join(' ')"
            );
            let row = browser.evaluate(&row).to_string();
            row.contains(expected).then_some(()).ok_or(row)
        });
    }
    check_page(&browser, "root");

    browser.follow("platform.web");
    for text in [
        "Kustomization flux-system/web",
        "apps/all.yaml: line 1",
        "./web",
        "automated, prunes",
        "<b>green</b>",
        "DB_PASSWORD: (masked)",
    ] {
        browser.await_text("#definition", text);
    }
    browser.await_text("#source .ok", "Synced");
    has_no_secret();
    check_page(&browser, "root-application");
    browser.press(root, ENTER);
    browser.follow("platform.apps");
    browser.await_text("#releases", "replicas: 3");
    has_no_secret();
    browser.open(&format!("{origin}/applications/default/platform.broken"));
    browser.await_text("#heading .error", "Held");
    browser.await_text("#definition", "kubeConfig");
    check_page(&browser, "root-held");
    assert!(!up.kubectl().run("get sources -o yaml").contains("hunter"));
}
