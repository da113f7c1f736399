//! Custom resources that others defined, on the embedded control plane and on kube-apiserver side by side: all of
//! Cluster API's and cert-manager's, and one that Kubernetes' own test webhook converts.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use e2e::{Bench, ControlPlane, Kubectl, Process, Up, contains, wait_for};
use machinery::json::{items, text};
use serde_json::{Value, json};

/// Go modules that `tests/realkube/mod/definitions` pins, and where their CRDs are.
const MODULES: [(&str, &[&str]); 2] = [
    ("github.com/cert-manager/cert-manager", &["deploy/crds"]),
    (
        "sigs.k8s.io/cluster-api",
        &[
            "config/crd/bases",
            "bootstrap/kubeadm/config/crd/bases",
            "controlplane/kubeadm/config/crd/bases",
            "cmd/clusterctl/config/crd/bases",
        ],
    ),
];
const LIMIT: Duration = Duration::from_secs(120);

struct Both {
    ours: Up,
    real: ControlPlane,
}

impl Both {
    fn start(bench: &Bench, name: &str) -> Self {
        Self {
            ours: Up::start(bench, &[]),
            real: ControlPlane::start(bench, name, "api"),
        }
    }

    fn each(&self) -> [Kubectl; 2] {
        [self.ours.kubectl(), self.real.kubectl()]
    }

    /// What kubectl says, whether it succeeds or not; it must say the same of both, in any order.
    fn ask(&self, line: &str, input: &str) -> String {
        fn pieces(said: &str) -> Vec<&str> {
            let mut pieces: Vec<&str> = said.split(['\n', ',', '[', ']']).map(str::trim).collect();
            pieces.sort_unstable();
            pieces
        }
        let [ours, real] = self
            .each()
            .map(|kubectl| kubectl.try_with_input(line, input).unwrap_or_else(|said| said));
        let (here, there) = (pieces(&ours), pieces(&real));
        let only = |one: &[&str], other: &[&str]| {
            format!(
                "{:#?}",
                Vec::from_iter(
                    one.iter()
                        .filter(|piece| other.binary_search(piece).is_err())
                        .take(20)
                )
            )
        };
        assert!(
            here == there,
            "{line}\nonly here: {}\nonly there: {}",
            only(&here, &there),
            only(&there, &here)
        );
        ours
    }
}

/// kubectl's flags for the CRDs of all modules, which are fetched unless Go has them.
fn crd_files() -> String {
    let pins = Path::new(env!("CARGO_MANIFEST_DIR")).join("../realkube/mod/definitions");
    let mut flags = String::new();
    for (module, folders) in MODULES {
        let fetched = Command::new("go")
            .current_dir(&pins)
            .args(["mod", "download", "-json", module])
            .output()
            .expect("go starts");
        assert!(fetched.status.success(), "{fetched:?}");
        let fetched: Value = serde_json::from_slice(&fetched.stdout).expect("go says where the module is");
        flags.extend(
            folders
                .iter()
                .map(|folder| format!(" -f '{}/{folder}'", text(&fetched["Dir"]))),
        );
    }
    flags
}

/// How an object is made of its schema.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Make {
    /// With every field that has no default and needs no pattern.
    Full,
    /// The same, but lists with rules in CEL have their item twice.
    Repeating,
    /// Two levels deep, with negative numbers and nothing in the other values.
    Hollow,
}

fn value_of(schema: &Value, make: Make, depth: usize) -> Value {
    let least = |keyword: &str| schema[keyword].as_u64().unwrap_or(1).max(1) as usize;
    let is_hollow = make == Make::Hollow && depth >= 2;
    match (text(&schema["type"]), text(&schema["format"])) {
        ("object", _) if is_hollow => json!({}),
        ("integer", _) if is_hollow => json!(-1),
        _ if is_hollow => json!(""),
        _ if schema["enum"].is_array() => schema["enum"][0].clone(),
        ("object", _) if schema["additionalProperties"].is_object() => {
            json!({"a": value_of(&schema["additionalProperties"], make, depth + 1)})
        }
        ("object", _) => {
            let fields = schema["properties"].as_object().into_iter().flatten();
            let given = fields.filter(|(name, field)| {
                items(&schema["required"]).any(|required| required == *name)
                    || (field["default"].is_null() && field["pattern"].is_null())
            });
            given
                .map(|(name, field)| (name.clone(), value_of(field, make, depth + 1)))
                .collect()
        }
        ("array", _) => {
            let repeats = make == Make::Repeating && schema["x-kubernetes-validations"].is_array();
            vec![value_of(&schema["items"], make, depth + 1); 1 + usize::from(repeats)].into()
        }
        ("string", "date-time") => json!("2024-02-29T12:00:00Z"),
        ("string", "byte") => json!("aGk="),
        ("string", _) => "a".repeat(least("minLength")).into(),
        ("boolean", _) => json!(true),
        _ => least("minimum").into(),
    }
}

/// One object in each served version of each CRD.
fn objects(crds: &Value, make: Make) -> String {
    let mut objects = String::new();
    for spec in items(&crds["items"]).map(|crd| &crd["spec"]) {
        for version in items(&spec["versions"]).filter(|version| version["served"] == true) {
            let (name, mut object) = (
                text(&version["name"]),
                value_of(&version["schema"]["openAPIV3Schema"], make, 0),
            );
            object["apiVersion"] = format!("{}/{name}", text(&spec["group"])).into();
            if let Some(status) = object.get_mut("status") {
                *status = json!({});
            }
            object["kind"] = spec["names"]["kind"].clone();
            object["metadata"] = json!({"name": format!("{make:?}-{name}").to_lowercase()});
            objects += &format!("{object}\n");
        }
    }
    objects
}

#[test]
fn the_crds_of_cluster_api_and_cert_manager_work_as_on_kubernetes() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let (both, files) = (Both::start(&bench, "definitions"), crd_files());
    let applied = both.ask(&format!("apply --server-side {files}"), "");
    assert_eq!(applied.matches("serverside-applied").count(), 25, "{applied}");
    let crds = both.real.kubectl().json("crd").unwrap();
    let names: Vec<&str> = items(&crds["items"])
        .map(|crd| text(&crd["metadata"]["name"]))
        .collect();
    both.real.kubectl().wait_until_served(&names);

    let [full, repeating, hollow] = [Make::Full, Make::Repeating, Make::Hollow].map(|make| {
        let file = both.ours.folder.path().join("objects.json");
        std::fs::write(&file, objects(&crds, make)).unwrap();
        let shown = r#"jsonpath={.kind} is stored: {.spec} {.metadata.managedFields[0].fieldsV1}{"\n"}"#;
        both.ask(
            &format!(
                "create -f '{}' --show-managed-fields -o '{shown}'",
                file.display()
            ),
            "",
        )
    });
    contains(
        &full,
        &[
            "Certificate is stored",
            "Cluster is stored",
            "MachineDrainRule is stored",
        ],
    );
    contains(
        &repeating,
        &[
            "entries in machines must be unique",
            "extraArgs name must be unique",
        ],
    );
    contains(
        &hollow,
        &[
            "Required value",
            "must be of type",
            "some validation rules were not checked",
        ],
    );

    for (what, field) in [
        ("certificates", "apiVersion"),
        ("clusters.cluster.x-k8s.io.spec", "topology"),
        ("kubeadmcontrolplanes.spec --recursive", "extraArgs"),
    ] {
        for output in ["plaintext", "plaintext-openapiv2"] {
            contains(
                &both.ask(&format!("explain {what} --output {output}"), ""),
                &["FIELDS", field],
            );
        }
    }
    for group in ["cert-manager.io/v1", "cluster.x-k8s.io/v1beta1"] {
        let [ours, real] = both.each().map(|kubectl| {
            let found: Value =
                serde_json::from_str(&kubectl.run(&format!("get --raw /apis/{group}"))).unwrap();
            let told = |resource: &Value| {
                ["name", "shortNames", "categories", "storageVersionHash"]
                    .map(|field| resource[field].to_string())
            };
            items(&found["resources"])
                .map(told)
                .collect::<std::collections::BTreeSet<_>>()
        });
        assert_eq!(ours, real);
    }
}

/// What is `hostPort` in v1 is `host` and `port` in v2.
fn crd_with_conversion(port: u16, ca: &[u8]) -> Value {
    let version = |name: &str, fields: &[&str]| {
        let properties: Value = fields
            .iter()
            .map(|field| (*field, json!({"type": "string"})))
            .collect();
        let path = format!(".{}", fields[0]);
        json!({
            "name": name, "served": true, "storage": name == "v1", "selectableFields": [{"jsonPath": path}],
            "additionalPrinterColumns": [{"name": "Where", "type": "string", "jsonPath": path}],
            "schema": {"openAPIV3Schema": {"type": "object", "properties": properties}},
        })
    };
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "peers.stable.example.com"},
        "spec": {
            "group": "stable.example.com", "scope": "Cluster", "names": {"plural": "peers", "kind": "Peer"},
            "versions": [version("v1", &["hostPort"]), version("v2", &["host", "port"])],
            "conversion": {"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v1"], "clientConfig": {
                "url": format!("https://127.0.0.1:{port}/crdconvert"), "caBundle": BASE64_STANDARD.encode(ca),
            }}},
        },
    })
}

#[test]
fn kubernetes_own_webhook_converts_as_it_does_for_kubernetes() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let both = Both::start(&bench, "conversion");
    let port = e2e::free_ports();
    let ca = both.real.ca();
    let mut webhook = Command::new(bench.realkube.join("bin/converter"));
    webhook.arg(format!("127.0.0.1:{port}"));
    webhook.args(["apiserver.crt", "apiserver.key"].map(|file| ca.with_file_name(file)));
    let _webhook = Process::start("webhook", &mut webhook, both.ours.folder.path());
    wait_for("the webhook", LIMIT, || {
        std::net::TcpStream::connect(("127.0.0.1", port)).map_err(|error| error.to_string())
    });
    both.ask(
        "create -f -",
        &crd_with_conversion(port, &std::fs::read(ca).unwrap()).to_string(),
    );
    both.real
        .kubectl()
        .wait_until_served(&["peers.stable.example.com"]);
    wait_for("the CRD", LIMIT, || both.real.kubectl().try_run("get peers"));

    let apply = |manager: &str, version: &str, name: &str, fields: &str| {
        let peer = format!(
            "apiVersion: stable.example.com/{version}\nkind: Peer\nmetadata: {{name: {name}}}\n{fields}"
        );
        let shown = "jsonpath={.hostPort}|{.host}|{.port},{range .metadata.managedFields[*]}{.manager} {.fieldsV1},{end}";
        both.ask(
            &format!("apply --server-side --field-manager {manager} -f - --show-managed-fields -o '{shown}'"),
            &peer,
        )
    };
    contains(&apply("one", "v1", "a", "hostPort: here:80"), &["here:80||"]);
    contains(
        &apply("two", "v2", "b", "host: there\nport: '81'"),
        &["|there|81"],
    );
    contains(&apply("two", "v2", "a", "port: '82'"), &["conflict", ".hostPort"]);
    contains(
        &apply("two --force-conflicts", "v2", "a", "port: '82'"),
        &["|here|82"],
    );
    contains(&apply("two", "v1", "b", ""), &["||"]);
    contains(
        &both.ask("get peers --field-selector host=here", ""),
        &["WHERE", "here"],
    );
    contains(&apply("one", "v1", "c", "hostPort: nowhere"), &["nowhere||"]);
    let [ours, _] = both.each();
    contains(
        &ours.try_run("get peers").unwrap_err(),
        &["conversion webhook for", "invalid hostPort value"],
    );
    contains(
        &both.ask("get peers.v1.stable.example.com", ""),
        &["here:82", "nowhere"],
    );
}
