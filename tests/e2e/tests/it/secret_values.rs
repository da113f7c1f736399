//! No status, Event or log has a part of a secret value that Helm or an API server quotes.

use std::time::Duration;

use e2e::helm::{Charts, Member, object, subscription};
use e2e::{Up, wait_for};
use machinery::json::items;
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(180);
/// Every word of a secret value has only these letters, of which nothing else has three in a row.
const LETTERS: [char; 4] = ['Q', 'X', 'Z', 'J'];
/// The chart's modes, each with a hostile value, and what the release's description must still say. `_` is a word.
const CASES: [(&str, &str, &str); 11] = [
    ("yaml", "*_", "unknown anchor"),
    ("yaml", "{{_}}", "invalid map key"),
    ("yaml", "!!int _", "cannot decode"),
    ("yaml", "&_ [_, *_]", "templates/secret.yaml"),
    ("yaml", "{_: _}", "stringData"),
    ("yaml", "_\n_: _", "Install complete"),
    ("tpl", "'_\"{{ _ }}\r\n_", "not defined"),
    ("range", "_\n\t_ `_`\\n_", "templates/secret.yaml:"),
    ("date", "&_\"_<_Ж_>\n_", "cannot parse"),
    ("label", "{_}\n*_", "is invalid"),
    ("hook", "*_ _", "is invalid"),
];

/// Replaces each `_` by a seeded word of 3 to 14 letters.
fn fill(pattern: &str, seed: usize) -> String {
    let random =
        |salt: String| usize::try_from(clock::fnv1a(format!("{salt} {seed}").bytes()) >> 40).unwrap();
    let word = |at| {
        String::from_iter(
            (0..3 + random(format!("{at}")) % 12).map(|it| LETTERS[random(format!("{it} {at}")) % 4]),
        )
    };
    let parts = pattern.char_indices();
    parts
        .map(|(at, it)| if it == '_' { word(at) } else { it.into() })
        .collect()
}

fn assert_hidden(member: &Member) {
    let (up, logs) = (&member.hub, member.hub.process.output() + &member.agent.output());
    let all = up
        .kubectl()
        .json("helmreleases,descriptions,subscriptions,sources,events -A")
        .unwrap();
    let texts = items(&all["items"]).map(|it| json!([it["status"], it["message"]]).to_string());
    for text in texts.chain(logs.lines().map(str::to_owned)) {
        let letters = Vec::from_iter(text.chars());
        assert!(
            !letters
                .windows(3)
                .any(|it| it.iter().all(|it| LETTERS.contains(it))),
            "{text}"
        );
    }
}

fn until(up: &Up, what: &str, path: &str, wanted: &str) -> String {
    wait_for(&format!("{what} shows {wanted:?}"), LIMIT, || {
        let shown = up
            .kubectl()
            .try_run(&format!("get {what} -o 'jsonpath={path}'"))?;
        if shown.contains(wanted) {
            Ok(shown)
        } else {
            Err(shown)
        }
    })
}

/// Returns a HelmChart with its values, of which `conn` is in a Secret.
fn release(name: &str, repo: &str, mode: &str, conn: &str) -> [Value; 3] {
    let spec = json!({"repo": repo, "chart": "quoting", "version": "1.0.0", "targetNamespace": "default"});
    let metadata = json!({"name": name});
    [
        object("HelmChart", "default", name, &spec),
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {"values.yaml": json!({"conn": conn}).to_string()}}),
        json!({"apiVersion": "apps.tombolo.io/v1alpha1", "kind": "Override", "metadata": metadata, "spec": {
            "subscription": name, "values": {"mode": mode},
            "valuesFrom": [{"secretKeyRef": {"name": name, "key": "values.yaml"}}],
        }}),
    ]
}

/// The last step of a test, because it leaves failed releases behind.
pub(crate) fn no_secret_is_shown(member: &Member, charts: &Charts, seed: usize) {
    fail_releases(member, charts, seed);
    refuse_a_secret(member);
    assert_hidden(member);
}

fn fail_releases(member: &Member, charts: &Charts, seed: usize) {
    let (up, hub) = (&member.hub, member.hub.kubectl());
    charts.publish("quoting", "1.0.0", None);
    for (index, (mode, pattern, _)) in CASES.into_iter().enumerate() {
        let name = format!("case-{index}");
        let objects = release(&name, &charts.url, mode, &fill(pattern, seed + index));
        let documents = objects.map(|it| format!("---\n{it}\n")).concat();
        hub.with_input("apply -f -", &(documents + &subscription(&name, &[&name])));
    }
    for (index, (mode, _, kept)) in CASES.into_iter().enumerate() {
        let status = format!("{{.items[?(@.spec.releaseName==\"case-{index}\")].status.description}}");
        if mode == "hook" {
            until(up, "helmreleases -A", &status, "Install complete");
            hub.run(&format!("delete subscription case-{index} --wait=false"));
        }
        until(up, "helmreleases -A", &status, kept);
    }
}

/// Delivers a Secret that the member's admission refuses with its value.
fn refuse_a_secret(
    Member {
        hub: up,
        kubectl: member,
        ..
    }: &Member,
) {
    let policy = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicy", "metadata": {"name": "weak"}, "spec": {
        "matchConstraints": {"resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["*"], "resources": ["secrets"], "resourceNames": ["db"]}]},
        "validations": [{"expression": "false", "messageExpression": "'weak password ' + object.data.conn"}],
    }});
    let binding = json!({"apiVersion": policy["apiVersion"], "kind": "ValidatingAdmissionPolicyBinding", "metadata": {"name": "weak"},
        "spec": {"policyName": "weak", "validationActions": ["Deny"]}});
    member.with_input("apply -f -", &format!("{policy}\n{binding}"));
    wait_for("the policy", LIMIT, || {
        let created = member.try_run("create secret generic db --from-literal=conn=a --dry-run=server");
        created.map_or(Ok(()), Err)
    });
    let conn = fill("*_ \"_\"\n_", 0);
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db", "namespace": "default"}, "stringData": {"conn": conn}});
    let file = up.folder.path().join("secret.json");
    std::fs::write(&file, secret.to_string()).unwrap();
    up.try_ours(&[
        "apply",
        "-f",
        file.to_str().unwrap(),
        "--subscription",
        "db",
        "--to-all",
    ])
    .unwrap();
    let shown = until(up, "subscription db", "{.status.conditions}", "weak password");
    assert!(
        shown.contains("weak password ***") && !shown.contains(&fleet_api::secret::encode(&conn)),
        "{shown}"
    );
}
