//! Builds Helm's command lines. Every value is joined to its flag by `=`, and positional arguments follow `--`. Credentials
//! never appear in arguments, and chart values only if they must be integers.

use fleet_api::annotations::ORIGIN;
use fleet_api::secret;
use serde_json::{Value, json};

use crate::markers::CREATED;
use crate::spec::{self, Source, Target};

/// The chart's archive in the working directory of `install` and `upgrade`.
pub const ARCHIVE: &str = "./chart.tgz";
/// The arguments that make Helm print only its version.
pub const VERSION: [&str; 2] = ["version", "--template={{.Version}}"];
/// The flag of `install` and `upgrade` that skips Helm's check of who owns an existing object. Since Helm 3.17.
pub const TAKE_OWNERSHIP: &str = "--take-ownership";
/// The name of the one repository in [`repository_config`].
const REPOSITORY: &str = "repository";

/// The major version of Helm, which determines its flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Major {
    /// 3.16, which added `--skip-schema-validation`, or later.
    Three,
    Four,
}

impl Major {
    /// Parses the output of [`VERSION`]. Returns `None` for an unsupported version.
    pub fn parse(version: &str) -> Option<Self> {
        let mut numbers = version
            .trim()
            .strip_prefix('v')?
            .split(['.', '+', '-'])
            .map(str::parse::<u32>);
        match (numbers.next()?.ok()?, numbers.next()?.ok()?) {
            (3, 16..) => Some(Self::Three),
            (4, _) => Some(Self::Four),
            _ => None,
        }
    }
}

/// How a repository's certificate is verified.
#[derive(Debug, Clone, Copy)]
pub enum Trust<'a> {
    /// With the system's CAs.
    System,
    /// With the CA in this file.
    Ca(&'a str),
    /// Not at all.
    Insecure,
}

/// The content of `HELM_REPOSITORY_CONFIG`.
pub fn repository_config(source: &Source, trust: Trust<'_>) -> Value {
    let mut entry = json!({"name": REPOSITORY, "url": source.repo});
    if let Some((username, password)) = &source.credentials.login {
        (entry["username"], entry["password"]) = (json!(username), json!(password));
    }
    match trust {
        Trust::System => {}
        Trust::Ca(file) => entry["caFile"] = json!(file),
        Trust::Insecure => entry["insecure_skip_tls_verify"] = json!(true),
    }
    json!({"repositories": [entry]})
}

/// The content of `HELM_REGISTRY_CONFIG`.
pub fn registry_config(source: &Source) -> Value {
    let (Some(host), Some((username, password))) = (source.registry(), &source.credentials.login) else {
        return json!({"auths": {}});
    };
    // Docker Hub's credentials are kept under the URL of its first API.
    let is_docker_hub = ["docker.io", "registry-1.docker.io"].contains(&host);
    let key = if is_docker_hub {
        "https://index.docker.io/v1/"
    } else {
        host
    };
    json!({"auths": {key: {"auth": secret::encode(format!("{username}:{password}"))}}})
}

/// Returns the commands that download the chart's archive into the working directory, in order.
pub fn pull(major: Major, source: &Source, trust: Trust<'_>) -> Vec<Vec<String>> {
    let mut pull = vec!["pull".to_owned(), format!("--version={}", source.version)];
    match trust {
        Trust::System => {}
        Trust::Ca(file) => pull.push(format!("--ca-file={file}")),
        Trust::Insecure => pull.push("--insecure-skip-tls-verify".to_owned()),
    }
    if source.registry().is_some() {
        pull.extend(source.plain_http.then(|| "--plain-http".to_owned()));
        pull.extend(["--".to_owned(), format!("{}/{}", source.repo, source.chart)]);
        return vec![pull];
    }
    // Avoid `pull --repo`, which only accepts credentials as arguments.
    let mut update = vec!["repo".to_owned(), "update".to_owned()];
    update.extend((major == Major::Three).then(|| "--fail-on-repo-update-fail".to_owned()));
    pull.extend(["--".to_owned(), format!("{REPOSITORY}/{}", source.chart)]);
    vec![update, pull]
}

/// What Helm does to a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// `helm install`.
    Install,
    /// `helm upgrade`.
    Upgrade,
    /// `helm rollback` to this revision.
    Rollback(i64),
    /// `helm uninstall`.
    Uninstall,
    /// `helm test` on a revision [whose tests are its `post-install` hooks](crate::stored::StoredRevision::with_post_install_as_tests).
    PostInstall,
    /// `helm test`.
    Test,
}

impl Operation {
    /// Returns the spec of a HelmRelease with the options for this operation.
    pub fn spec(self, release: &Value) -> Value {
        let name = match self {
            Self::Install | Self::PostInstall => "install",
            Self::Upgrade | Self::Rollback(_) | Self::Test => "upgrade",
            Self::Uninstall => "uninstall",
        };
        let mut spec = fleet_api::releases::spec_for(release, name);
        // A remediation takes the place of these flags, which are what an earlier agent reads.
        for (remediation, flag) in [
            ("installRemediation", "atomic"),
            ("upgradeRemediation", "upgradeAtomic"),
        ] {
            if spec[remediation].is_object() {
                spec[flag] = json!(false);
            }
        }
        if self == Self::Test && spec["test"]["timeoutSeconds"].is_i64() {
            spec["timeoutSeconds"] = spec["test"]["timeoutSeconds"].clone();
        }
        spec
    }
}

/// Whether values are checked against the chart's `values.schema.json`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Schema {
    /// Validate them. A `$ref` in the schema can read local files and URLs.
    Validate,
    Skip,
}

/// The arguments of an operation with the options in a HelmRelease's `spec`. Values are read from standard input.
pub fn operation(
    major: Major,
    operation: Operation,
    target: &Target,
    spec: &Value,
    schema: Schema,
) -> Vec<String> {
    let (options, is_set) = (fleet_api::apps::HelmOptions::view(spec), |flag: Option<bool>| {
        flag == Some(true)
    });
    let (wait, rollback, force) = match major {
        Major::Three => ("--wait", "--atomic", "--force"),
        Major::Four => ("--wait=legacy", "--rollback-on-failure", "--force-replace"),
    };
    let (verb, is_atomic, mut flags) = match operation {
        Operation::Install => (
            "install",
            is_set(options.atomic()),
            vec![
                (options.create_namespace() != Some(false), "--create-namespace"),
                (is_set(options.replace()), "--replace"),
            ],
        ),
        // Without `--reset-values`, empty values would keep the previous ones.
        Operation::Upgrade => (
            "upgrade",
            is_set(options.upgrade_atomic()),
            vec![
                (true, "--history-max=5"),
                (true, "--reset-values"),
                (is_set(options.force()), force),
            ],
        ),
        Operation::Rollback(_) => (
            "rollback",
            false,
            vec![
                (true, "--history-max=5"),
                (is_set(options.force()), force),
                (is_set(options.disable_hooks()), "--no-hooks"),
            ],
        ),
        Operation::Uninstall => (
            "uninstall",
            false,
            vec![
                (true, "--ignore-not-found"),
                (is_set(options.disable_hooks()), "--no-hooks"),
            ],
        ),
        Operation::PostInstall | Operation::Test => ("test", false, Vec::new()),
    };
    let waits = is_set(options.wait()) && verb != "test";
    flags.extend([(waits || is_atomic, wait), (is_atomic, rollback)]);
    let has_chart = matches!(operation, Operation::Install | Operation::Upgrade);
    if has_chart {
        flags.extend([
            (true, "--values=-"),
            // Server-side apply fails an upgrade after `kubectl scale`, and excludes `--force-replace`.
            (major == Major::Four, "--server-side=false"),
            (is_set(options.wait_for_job()), "--wait-for-jobs"),
            (is_set(options.skip_crds()), "--skip-crds"),
            (is_set(options.disable_hooks()), "--no-hooks"),
            // Only the release of a root has this option.
            (
                schema == Schema::Skip || spec["disableSchemaValidation"] == true,
                "--skip-schema-validation",
            ),
            // Helm would load the OpenAPI documents only to learn that the server can validate, as all since 1.27 do, and then
            // validate nothing itself.
            (true, "--disable-openapi-validation"),
        ]);
    }
    let mut arguments = vec![
        verb.to_owned(),
        format!("--namespace={}", target.namespace),
        format!("--timeout={}s", spec::timeout(spec).as_secs()),
    ];
    arguments.extend(
        flags
            .into_iter()
            .filter(|(on, _)| *on)
            .map(|(_, flag)| flag.to_owned()),
    );
    // Helm stores the label with the first revision, so the origin is known even if the caller dies before it marks it.
    arguments.extend((operation == Operation::Install).then(|| format!("--labels={ORIGIN}={CREATED}")));
    arguments.extend(["--".to_owned(), target.name.clone()]);
    arguments.extend(has_chart.then(|| ARCHIVE.to_owned()));
    if let Operation::Rollback(revision) = operation {
        arguments.push(revision.to_string());
    }
    arguments
}

/// The name of the plugin in [`post_renderer`].
const PLUGIN: &str = "tombolo";

/// Returns the flags that make a command the post-renderer, and for Helm 4 the `plugin.yaml` that they name.
pub fn post_renderer(major: Major, program: &str, arguments: &[&str]) -> (Vec<String>, Option<Value>) {
    if major == Major::Three {
        let arguments = arguments.iter().map(|it| format!("--post-renderer-args={it}"));
        return (
            arguments.chain([format!("--post-renderer={program}")]).collect(),
            None,
        );
    }
    let plugin = json!({
        "apiVersion": "v1", "type": "postrenderer/v1", "name": PLUGIN, "version": "1.0.0", "runtime": "subprocess",
        "runtimeConfig": {"platformCommand": [{"command": program, "args": arguments}]},
    });
    (vec![format!("--post-renderer={PLUGIN}")], Some(plugin))
}

/// The arguments that print a release's objects without a cluster. Values are read from standard input.
pub fn template(
    target: &Target,
    spec: &Value,
    kubernetes_version: Option<&str>,
    schema: Schema,
) -> Vec<String> {
    let options = fleet_api::apps::HelmOptions::view(spec);
    let flags = [
        (true, "--values=-"),
        (true, "--skip-tests"),
        (options.skip_crds() != Some(true), "--include-crds"),
        (options.disable_hooks() == Some(true), "--no-hooks"),
        (schema == Schema::Skip, "--skip-schema-validation"),
    ];
    let mut arguments = vec!["template".to_owned(), format!("--namespace={}", target.namespace)];
    arguments.extend(flags.into_iter().filter(|it| it.0).map(|it| it.1.to_owned()));
    arguments.extend(kubernetes_version.map(|it| format!("--kube-version={it}")));
    arguments.extend(["--", &target.name, ARCHIVE].map(str::to_owned));
    arguments
}

#[cfg(test)]
mod tests {
    use super::Operation::{Install, Uninstall, Upgrade};
    use super::*;
    use crate::fixtures::release;

    fn argv(major: Major, verb: Operation, changes: &Value) -> Vec<String> {
        let release = release(changes);
        operation(
            major,
            verb,
            &Target::from_release(&release).unwrap(),
            &release["spec"],
            Schema::Validate,
        )
    }

    #[test]
    fn each_option_adds_its_flags_to_the_right_operations() {
        for (field, verbs, four, three) in [
            (
                "wait",
                &[Install, Upgrade, Uninstall][..],
                "--wait=legacy",
                "--wait",
            ),
            (
                "waitForJob",
                &[Install, Upgrade],
                "--wait-for-jobs",
                "--wait-for-jobs",
            ),
            (
                "atomic",
                &[Install],
                "--wait=legacy --rollback-on-failure",
                "--wait --atomic",
            ),
            (
                "upgradeAtomic",
                &[Upgrade],
                "--wait=legacy --rollback-on-failure",
                "--wait --atomic",
            ),
            ("replace", &[Install], "--replace", "--replace"),
            ("force", &[Upgrade], "--force-replace", "--force"),
            ("skipCRDs", &[Install, Upgrade], "--skip-crds", "--skip-crds"),
            (
                "disableHooks",
                &[Install, Upgrade, Uninstall],
                "--no-hooks",
                "--no-hooks",
            ),
            (
                "createNamespace",
                &[Install],
                "--create-namespace",
                "--create-namespace",
            ),
        ] {
            for (major, flags) in [(Major::Four, four), (Major::Three, three)] {
                for verb in [Install, Upgrade, Uninstall] {
                    let without = argv(major, verb, &json!({field: false}));
                    let mut added = argv(major, verb, &json!({field: true}));
                    added.retain(|it| !without.contains(it));
                    let expected = if verbs.contains(&verb) { flags } else { "" };
                    assert_eq!(added.join(" "), expected, "{field} {major:?} {verb:?}");
                }
            }
        }
        assert_eq!(
            argv(Major::Four, Upgrade, &json!({"timeoutSeconds": 0})).join(" "),
            "upgrade --namespace=shop --timeout=300s --history-max=5 --reset-values --values=- --server-side=false \
             --disable-openapi-validation -- web ./chart.tgz"
        );
    }

    #[test]
    fn only_an_install_labels_the_release_as_created() {
        for major in [Major::Three, Major::Four] {
            for verb in [Install, Upgrade, Operation::Rollback(1), Uninstall] {
                let flag = "--labels=apps.tombolo.io/origin=created".to_owned();
                assert_eq!(argv(major, verb, &json!({})).contains(&flag), verb == Install);
            }
        }
    }

    #[test]
    fn credentials_are_in_files_only() {
        for repo in ["https://me:hidden@host/a", "oci://me:hidden@host/a"] {
            let source = Source::from_object(&release(&json!({"repo": repo}))).unwrap();
            let arguments = pull(Major::Four, &source, Trust::System).concat().join(" ");
            assert!(
                !arguments.contains("hidden") && arguments.ends_with("/nginx"),
                "{arguments}"
            );
        }
    }

    #[test]
    fn recognizes_supported_versions() {
        for (version, expected) in [
            ("v4.3.1", Some(Major::Four)),
            ("v3.19.0+conda-forge\n", Some(Major::Three)),
            ("v3.16", Some(Major::Three)),
            ("v3.15.2", None),
            ("v5.0.0", None),
            ("", None),
        ] {
            assert_eq!(Major::parse(version), expected, "{version}");
        }
    }
}
