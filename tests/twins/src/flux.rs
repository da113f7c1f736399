//! Runs Flux's real controllers.

use std::time::Instant;

use machinery::meta;
use rig::{Rig, retry, text};
use serde_json::{Value, json};

use crate::clusters::{Clusters, condition, items};
use crate::play::{Play, Player, Report};

const REQUESTED: &str = "reconcile.fluxcd.io/requestedAt";
const REPOSITORIES: [&str; 2] = ["source.toolkit.fluxcd.io/v1", "gitrepositories"];
const KUSTOMIZATIONS: [&str; 2] = ["kustomize.toolkit.fluxcd.io/v1", "kustomizations"];
const RELEASES: [&str; 2] = ["helm.toolkit.fluxcd.io/v2", "helmreleases"];

pub(crate) struct Flux {
    clusters: Clusters,
    start: Instant,
}

fn path([api_version, plural]: [&str; 2], play: &Play<'_>) -> String {
    format!("/apis/{api_version}/namespaces/{}/{plural}", play.id)
}

impl Flux {
    pub(crate) fn start(rig: Rig) -> anyhow::Result<Self> {
        let clusters = Clusters::start(rig, 1)?;
        let (rig, port) = (&clusters.rig, clusters.rig.port);
        let programs = rig.options.kit.join("flux-controllers");
        clusters.kubectl(&format!("create -f {}", programs.join("crds").display()), "")?;
        retry("a CRD", || {
            clusters.kubectl("wait crds --all --for=condition=Established", "")
        })?;
        let mut git = rig.command(rig::kit_scripts().join("git-server.sh"));
        git.env("TOMBOLO_REALKUBE", rig.options.kit.join(".."))
            .arg(rig.path("git"))
            .arg(port.to_string());
        rig.spawn("git", git)?;
        std::fs::create_dir(rig.path("artifacts"))?;
        let storage = format!("127.0.0.1:{}", port + 1);
        let source = format!(
            "--storage-path={} --storage-addr={storage} --storage-adv-addr={storage}",
            rig.path("artifacts").display()
        );
        for (name, flags) in [
            ("source", &*source),
            ("kustomize", "--concurrent=32"),
            ("helm", "--concurrent=32"),
        ] {
            let mut command = rig.command(programs.join(format!("{name}-controller")));
            command
                .env("KUBECONFIG", rig.path("member-1.kubeconfig"))
                .args(flags.split(' '));
            command.args([
                "--metrics-addr=0",
                "--health-addr=0",
                "--events-addr=",
                "--requeue-dependency=2s",
            ]);
            rig.spawn(name, command)?;
        }
        Ok(Self {
            clusters,
            start: Instant::now(),
        })
    }

    fn request_reconcile(&self, kind: [&str; 2], play: &Play<'_>) -> anyhow::Result<()> {
        let (api, path) = (&self.clusters.apis[0], path(kind, play));
        let patch = json!({"metadata": {"annotations": {REQUESTED: format!("{:?}", self.start.elapsed())}}});
        for object in items(api, &path)? {
            api.request("PATCH", &format!("{path}/{}", meta::name(&object)), Some(&patch))?;
        }
        Ok(())
    }
}

fn is_busy(object: &Value) -> bool {
    let status = &object["status"];
    object["spec"]["suspend"] != true
        && (condition(object, "Ready")["status"] == "Unknown"
            || status["conditions"].is_null()
            || meta::annotation(object, REQUESTED) != status["lastHandledReconcileAt"].as_str())
}

impl Player for Flux {
    fn clusters(&self) -> &Clusters {
        &self.clusters
    }

    fn url(&self, play: &Play<'_>) -> String {
        format!("http://127.0.0.1:{}/{}.git", self.clusters.rig.port, play.id)
    }

    fn add(&self, play: &Play<'_>) -> anyhow::Result<()> {
        let bootstrap = std::fs::read_to_string(play.repository().join("top/flux.yaml"))?;
        self.clusters
            .kubectl("apply --server-side -f -", &bootstrap)
            .map(drop)
    }

    /// A new commit reconciles the Kustomizations by itself.
    fn refresh(&self, play: &Play<'_>) -> anyhow::Result<()> {
        let (head, repositories) = (
            play.git("rev-parse HEAD")?,
            items(&self.clusters.apis[0], &path(REPOSITORIES, play))?,
        );
        if repositories
            .iter()
            .all(|it| text(&it["status"]["artifact"]["revision"]).ends_with(&head))
        {
            [KUSTOMIZATIONS, RELEASES]
                .into_iter()
                .try_for_each(|it| self.request_reconcile(it, play))
        } else {
            self.request_reconcile(REPOSITORIES, play)
        }
    }

    /// A HelmRelease counts toward its Kustomization, and what is suspended is not ready.
    fn report(&self, play: &Play<'_>) -> anyhow::Result<Report> {
        let mut report = Report::default();
        for kind in [REPOSITORIES, KUSTOMIZATIONS, RELEASES] {
            for object in items(&self.clusters.apis[0], &path(kind, play))? {
                let ready = condition(&object, "Ready");
                let (name, is_suspended) = match kind {
                    KUSTOMIZATIONS => (meta::name(&object), object["spec"]["suspend"] == true),
                    _ => (
                        meta::label(&object, "kustomize.toolkit.fluxcd.io/name").unwrap_or_default(),
                        false,
                    ),
                };
                if kind == KUSTOMIZATIONS || report.ready.contains_key(name) {
                    report.add(
                        &play.id,
                        name,
                        ready["status"] == "True" && !is_suspended,
                        &ready["message"],
                    );
                }
                report.is_busy |= is_busy(&object);
            }
        }
        Ok(report)
    }
}
