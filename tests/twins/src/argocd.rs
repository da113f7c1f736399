//! Runs Argo CD's real controllers in the first cluster, with the second one registered.

use std::path::Path;

use machinery::meta;
use rig::{Rig, list, output, retry, text};
use serde_json::{Value, json};

use crate::clusters::{Clusters, items};
use crate::play::{Play, Player, Report};

const REFRESH: [(&str, &str, &str); 2] = [
    ("applications", "argocd.argoproj.io/refresh", "normal"),
    (
        "applicationsets",
        "argocd.argoproj.io/application-set-refresh",
        "true",
    ),
];

pub(crate) struct Argocd {
    clusters: Clusters,
}

fn object(kind: &str, name: &str, label: [&str; 2], field: &str, content: &Value) -> Value {
    let api_version = if field == "spec" {
        "argoproj.io/v1alpha1"
    } else {
        "v1"
    };
    json!({
        "apiVersion": api_version, "kind": kind, field: content,
        "metadata": {"namespace": "argocd", "name": name, "labels": {label[0]: label[1]}},
    })
}

/// Returns the Secret that registers the second cluster.
fn registration(rig: &Rig) -> anyhow::Result<Value> {
    let mut view = rig.kubectl(&rig.path("member-2.kubeconfig"))?;
    let kubeconfig: Value =
        serde_json::from_str(&output(view.args(["config", "view", "--raw", "-o=json"]), "")?)?;
    let (cluster, user) = (
        &kubeconfig["clusters"][0]["cluster"],
        &kubeconfig["users"][0]["user"],
    );
    let config = json!({"tlsClientConfig": {
        "caData": cluster["certificate-authority-data"], "certData": user["client-certificate-data"], "keyData": user["client-key-data"],
    }});
    let content = json!({"name": "member-2", "server": cluster["server"], "config": config.to_string()});
    let mut secret = object(
        "Secret",
        "member-2",
        ["argocd.argoproj.io/secret-type", "cluster"],
        "stringData",
        &content,
    );
    secret["metadata"]["labels"]["env"] = json!("staging");
    Ok(secret)
}

impl Argocd {
    pub(crate) fn start(rig: Rig, crds: &Path, impersonates: bool) -> anyhow::Result<Self> {
        let clusters = Clusters::start(rig, 2)?;
        let (rig, port) = (&clusters.rig, clusters.rig.port);
        clusters.kubectl(&format!("create -f {}", crds.display()), "")?;
        retry("a CRD", || {
            clusters.kubectl("wait crds --all --for=condition=Established", "")
        })?;
        clusters.kubectl("create namespace argocd", "")?;
        clusters.kubectl(
            "create clusterrolebinding top --clusterrole=cluster-admin --serviceaccount=argocd:top",
            "",
        )?;
        let all = json!({
            "sourceRepos": ["*"], "destinations": [{"server": "*", "namespace": "*"}], "clusterResourceWhitelist": [{"group": "*", "kind": "*"}],
            "destinationServiceAccounts": [{"server": "*", "namespace": "*", "defaultServiceAccount": "argocd:top"}],
        });
        let (label, settings) = (
            ["app.kubernetes.io/part-of", "argocd"],
            json!({"application.sync.impersonation.enabled": impersonates.to_string()}),
        );
        for object in [
            object("ConfigMap", "argocd-cm", label, "data", &settings),
            object(
                "Secret",
                "argocd-secret",
                label,
                "stringData",
                &json!({"server.secretkey": "test"}),
            ),
            object("AppProject", "default", label, "spec", &all),
            registration(rig)?,
        ] {
            clusters.kubectl("create -f -", &object.to_string())?;
        }
        let mut redis = rig.command(rig.options.kit.join("redis-server"));
        redis.args(["--bind", "127.0.0.1", "--save", "", "--port", &port.to_string()]);
        rig.spawn("redis", redis)?;
        let (redis, server) = (format!("--redis=127.0.0.1:{port}"), port + 1);
        for (name, flags) in [
            (
                "repo-server",
                format!(
                    "{redis} --address=127.0.0.1 --port={server} --metrics-address=127.0.0.1 --metrics-port={} --revision-cache-expiration=1s",
                    port + 2
                ),
            ),
            (
                "application-controller",
                format!(
                    "{redis} -n=argocd --repo-server=127.0.0.1:{server} --metrics-port={} --application-namespaces=* --self-heal-timeout-seconds=1",
                    port + 3
                ),
            ),
            (
                "applicationset-controller",
                format!(
                    "-n=argocd --argocd-repo-server=127.0.0.1:{server} --metrics-addr=0 --probe-addr=0 --webhook-addr=127.0.0.1:0"
                ),
            ),
        ] {
            let mut command = rig.command(rig.options.kit.join("argocd"));
            command
                .env("KUBECONFIG", rig.path("member-1.kubeconfig"))
                .env("TMPDIR", rig.path(""));
            command.envs([
                ("ARGOCD_FAKE_IN_CLUSTER", "true"),
                ("ARGOCD_GPG_ENABLED", "false"),
            ]);
            command
                .env("ARGOCD_BINARY_NAME", format!("argocd-{name}"))
                .args(flags.split(' '));
            rig.spawn(name, command)?;
        }
        Ok(Self { clusters })
    }

    fn own(&self, plural: &str, play: &Play<'_>) -> anyhow::Result<Vec<Value>> {
        let mut all = items(
            &self.clusters.apis[0],
            &format!("/apis/argoproj.io/v1alpha1/{plural}"),
        )?;
        all.retain(|it| meta::name(it).starts_with(&play.id));
        Ok(all)
    }

    fn patch(&self, plural: &str, namespace: &str, name: &str, patch: &Value) -> anyhow::Result<()> {
        let path = format!("/apis/argoproj.io/v1alpha1/namespaces/{namespace}/{plural}/{name}");
        self.clusters.apis[0]
            .request("PATCH", &path, Some(patch))
            .map(drop)
    }
}

/// Returns why an Application is not ready. What it does not prune or heal does not count.
fn problem(application: &Value) -> Option<Value> {
    let status = &application["status"];
    let operation = &status["operationState"];
    let error = list(&status["conditions"])
        .iter()
        .find(|it| text(&it["type"]).ends_with("Error"));
    let is_outdated = status["sync"]["status"] != "Synced"
        && ["revision", "revisions"]
            .iter()
            .any(|it| operation["syncResult"][it] != status["sync"][it])
        && list(&status["resources"])
            .iter()
            .any(|it| it["status"] == "OutOfSync" && it["requiresPruning"] != true);
    match error {
        Some(error) => Some(error["message"].clone()),
        None if meta::annotation(application, "argocd.argoproj.io/skip-reconcile") == Some("true") => {
            Some(json!("it is skipped"))
        }
        None if !operation.is_null() && operation["phase"] != "Succeeded" => {
            Some(operation["message"].clone())
        }
        None if status["health"]["status"] != "Healthy" => Some(status["health"]["status"].clone()),
        None => is_outdated.then(|| json!("it is out of sync")),
    }
}

impl Player for Argocd {
    fn clusters(&self) -> &Clusters {
        &self.clusters
    }

    fn add(&self, play: &Play<'_>) -> anyhow::Result<()> {
        let spec = json!({
            "project": "default", "source": {"repoURL": self.url(play), "path": "top"}, "syncPolicy": {"automated": {"prune": true}},
            "destination": {"name": "in-cluster", "namespace": "argocd"},
        });
        let top = object("Application", &play.id, ["top", "true"], "spec", &spec);
        self.clusters.kubectl("create -f -", &top.to_string()).map(drop)
    }

    /// The top Application goes first, because a child would otherwise sync the commit with its earlier definition.
    fn refresh(&self, play: &Play<'_>) -> anyhow::Result<()> {
        let (plural, key, value) = REFRESH[0];
        self.patch(
            plural,
            "argocd",
            &play.id,
            &json!({"metadata": {"annotations": {key: value}}}),
        )?;
        let head = play.git("rev-parse HEAD")?;
        retry("the sync of the top Application", || {
            let is_done = |it: &Value| {
                let status = &it["status"];
                meta::name(it) == play.id
                    && meta::annotation(it, key).is_none()
                    && it["operation"].is_null()
                    && (status["sync"]["status"] != "OutOfSync"
                        || status["operationState"]["syncResult"]["revision"] == *head
                        || problem(it).is_none()
                        || status["conditions"].is_array())
            };
            anyhow::ensure!(self.own(plural, play)?.iter().any(is_done), "it is not done");
            Ok(())
        })?;
        for (plural, key, value) in REFRESH {
            for it in self.own(plural, play)? {
                self.patch(
                    plural,
                    meta::namespace(&it),
                    meta::name(&it),
                    &json!({"metadata": {"annotations": {key: value}}}),
                )?;
            }
        }
        Ok(())
    }

    fn sync(&self, _: &Play<'_>, name: &str) -> anyhow::Result<()> {
        self.patch(
            "applications",
            "argocd",
            name,
            &json!({"operation": {"sync": {}}}),
        )
    }

    fn report(&self, play: &Play<'_>) -> anyhow::Result<Report> {
        let mut report = Report::default();
        for it in self.own("applications", play)? {
            let problem = problem(&it);
            report.add(
                &play.id,
                meta::name(&it),
                problem.is_none(),
                &problem.unwrap_or_default(),
            );
            report.is_busy |= it["status"].is_null()
                || it["operation"].is_object()
                || meta::annotation(&it, REFRESH[0].1).is_some();
        }
        Ok(report)
    }
}
