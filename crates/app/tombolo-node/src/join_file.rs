//! `agent --join-file`: the output of `tombolo join`, for an agent that runs as a process instead of a pod.

use std::path::Path;

use anyhow::{Context as _, anyhow, bail};
use fleet_api::install::BOOTSTRAP_SECRET;
use fleet_api::names::{AGENT, SYSTEM_NAMESPACE};
use fleet_api::{kubernetes, secret, terms};
use k8s_client::{Client, Patch, Target};
use machinery::json::items;
use machinery::meta;
use runtime::Chain;
use serde_json::Value;

/// The agent's settings, and the objects that it needs in the member cluster.
#[derive(Default)]
pub(crate) struct JoinFile {
    pub(crate) parent_url: String,
    pub(crate) token: String,
    pub(crate) ca: Option<String>,
    pub(crate) name: Option<String>,
    pub(crate) labels: String,
    pub(crate) is_metered: bool,
    pub(crate) feature_gates: String,
    /// All but the Deployment.
    objects: Vec<Value>,
}

impl JoinFile {
    pub(crate) fn read(path: &Path) -> anyhow::Result<Self> {
        let read = || Self::parse(&std::fs::read_to_string(path)?);
        read().with_context(|| format!("--join-file {}", path.display()))
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        // The parser's own message may quote the file.
        let mut objects = codec::yaml::parse(text)
            .map_err(|error| anyhow!("malformed YAML at line {}, column {}", error.line, error.column))?;
        objects.retain(|it| it.is_object() && it["kind"] != "PodDisruptionBudget");
        let find = |kind: &str, name: &str| {
            let found = objects
                .iter()
                .position(|it| meta::kind(it) == kind && meta::name(it) == name);
            found.with_context(|| {
                format!("it has no {kind} {name}: save the output of `tombolo join --name NAME …` in it")
            })
        };
        let (bootstrap, deployment) = (
            &objects[find("Secret", BOOTSTRAP_SECRET)?],
            find("Deployment", AGENT)?,
        );
        let mut file = Self {
            token: secret::text(bootstrap, "token").context("its Secret has no token")?,
            ca: secret::text(bootstrap, "ca.crt"),
            ..Self::default()
        };
        let deployment = objects.remove(deployment);
        let arguments = items(&deployment["spec"]["template"]["spec"]["containers"][0]["args"]);
        let mut args = arguments.skip(1).filter_map(Value::as_str);
        while let Some(arg) = args.next() {
            let (flag, inline) = arg
                .split_once('=')
                .map_or((arg, None), |(flag, value)| (flag, Some(value)));
            let mut value = || inline.or_else(|| args.next()).unwrap_or_default().to_owned();
            match flag {
                "--cluster-reg-parent-url" => file.parent_url = value(),
                "--cluster-reg-name" => file.name = Some(value()),
                "--cluster-labels" => file.labels = value(),
                "--feature-gates" => file.feature_gates = value(),
                "--metered" => file.is_metered = true,
                "--cluster-reg-parent-ca" | "--v" => drop(value()),
                _ => bail!("its Deployment has the argument {flag}: move that to the command line"),
            }
        }
        Ok(Self { objects, ..file })
    }

    /// Applies the objects as the kubeconfig's user. Returns the agent's own client.
    pub(crate) async fn install(&self, target: &Target) -> anyhow::Result<Client> {
        let admin = &target.client;
        for object in &self.objects {
            let (kind, name) = (meta::kind(object), meta::name(object));
            let resource = kubernetes::ALL.iter().find(|resource| resource.kind == kind);
            let resource =
                resource.with_context(|| format!("--join-file: `tombolo join` prints no {kind}"))?;
            let namespace = resource.namespaced.then_some(meta::namespace(object));
            // Another implementation of multi-cluster Services may own the CRD.
            if *resource == kubernetes::CUSTOM_RESOURCE_DEFINITIONS {
                let existing = admin.get_opt(resource, None, name).await;
                if existing
                    .with_context(|| format!("cannot read {kind} {name} in the member cluster"))?
                    .is_some()
                {
                    continue;
                }
            }
            let apply = Patch::Apply {
                manager: AGENT.to_owned(),
                force: true,
            };
            let applied = admin.patch(resource, namespace, name, None, apply, object).await;
            applied.with_context(|| {
                format!(
                    "cannot apply {kind} {name} in the member cluster at {}",
                    admin.server()
                )
            })?;
        }
        agent_client(target).await
    }
}

/// Returns a client that authenticates as the agent's ServiceAccount, as its pod would.
///
/// A proxy that authenticates users itself, as Rancher's does, may refuse or ignore that token. The client then impersonates the
/// ServiceAccount, and so cannot act as a Team or tenant.
async fn agent_client(target: &Target) -> anyhow::Result<Client> {
    let user = terms::account_user(&format!("{SYSTEM_NAMESPACE}/{AGENT}"));
    let own = target.service_account_client(SYSTEM_NAMESPACE, AGENT).await?;
    match own.verify_identity(&user, &[]).await {
        Ok(()) => Ok(own),
        Err(error @ k8s_client::Error::Identity { .. }) => {
            tracing::warn!(
                server = own.server(), error = %Chain(&error),
                "the server does not accept the agent's token, so nothing is delivered for Teams and tenants; use a kubeconfig that reaches the API server directly"
            );
            Ok(target.client.impersonating(&user, &[])?)
        }
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use fleet_api::install::{AgentOptions, MemberOptions, agent, bootstrap_secret, member};

    use super::*;

    fn printed() -> String {
        let mut objects = member(&MemberOptions::default());
        objects.push(bootstrap_secret("a.b", Some("pem")));
        objects.push(agent(&AgentOptions {
            image: "tombolo",
            hub_url: "https://hub",
            name: Some("west"),
            sync_mode: None,
            replicas: 1,
            has_ca: true,
        }));
        objects
            .iter()
            .map(|it| format!("---\n{}", codec::yaml::to_string(it)))
            .collect()
    }

    #[test]
    fn parses_files_with_bom_comments_and_crlf() {
        for text in [
            printed(),
            format!("\u{feff}# west\n{}---\n", printed()).replace('\n', "\r\n"),
        ] {
            let file = JoinFile::parse(&text).unwrap();
            assert_eq!(
                (
                    &*file.parent_url,
                    &*file.token,
                    file.ca.as_deref(),
                    file.name.as_deref()
                ),
                ("https://hub", "a.b", Some("pem"), Some("west"))
            );
            assert!(file.objects.iter().all(|it| meta::kind(it) != "Deployment"));
        }
    }

    #[test]
    fn reads_the_feature_gates() {
        let text = printed()
            .replace("--cluster-reg-name", "--feature-gates")
            .replace("west", "MultiClusterService=true");
        assert_eq!(
            JoinFile::parse(&text).unwrap().feature_gates,
            "MultiClusterService=true"
        );
    }

    #[test]
    fn rejects_other_files_with_the_cause() {
        for (text, expected) in [
            (String::new(), "has no Secret clusternet-agent-bootstrap"),
            (
                printed().replace("kind: Deployment", "kind: Job"),
                "has no Deployment",
            ),
            (
                printed().replace("--cluster-reg-name", "--predictor-addr"),
                "the argument --predictor-addr",
            ),
        ] {
            let error = JoinFile::parse(&text).err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_syntax_error_has_a_position_and_quotes_nothing() {
        let error = JoinFile::parse("stringData:\n  SECRET: a\n  SECRET: b")
            .err()
            .unwrap();
        assert_eq!(format!("{error:#}"), "malformed YAML at line 3, column 3");
    }
}
