//! Runs a hub with a root for each scenario.

use machinery::meta;
use rig::{Api, Rig, output, text};

use crate::clusters::{Clusters, condition, items};
use crate::play::{Play, Player, Report};
use crate::scenario::Tool;

const SOURCES: &str = "/apis/apps.tombolo.io/v1alpha1/namespaces/default/sources";

pub(crate) struct Root {
    clusters: Clusters,
    hub: Api,
}

impl Root {
    pub(crate) fn start(mut rig: Rig) -> anyhow::Result<Self> {
        let ((hub, members), is_real) = (rig.start_fleet(2, false)?, rig.options.real);
        let root = Self {
            clusters: Clusters::watch(rig, members, is_real),
            hub,
        };
        root.tombolo("clusters label member-2 env=staging")?;
        root.clusters.kubectl("create namespace argocd", "")?;
        Ok(root)
    }

    /// No argument has a space.
    fn tombolo(&self, line: &str) -> anyhow::Result<()> {
        output(self.clusters.rig.tombolo(&[]).args(line.split(' ')), "").map(drop)
    }

    /// Returns the Sources of a root and its applications.
    fn sources(&self, play: &Play<'_>) -> anyhow::Result<Vec<serde_json::Value>> {
        let mut all = items(
            &self.hub,
            &format!("{SOURCES}?labelSelector=apps.tombolo.io/root={}", play.id),
        )?;
        all.extend(self.hub.request("GET", &format!("{SOURCES}/{}", play.id), None)?);
        Ok(all)
    }
}

impl Player for Root {
    fn clusters(&self) -> &Clusters {
        &self.clusters
    }

    fn add(&self, play: &Play<'_>) -> anyhow::Result<()> {
        let (id, tool) = (&play.id, play.scenario.tool);
        let flags = match tool {
            Tool::Flux => "--to clusters.clusternet.io/cluster-name=member-1".to_owned(),
            Tool::Argocd => {
                format!("--to-all --argocd-cluster member-1 --argocd-prune --argocd-application {id}")
            }
        };
        let (url, tool) = (self.url(play), tool.name());
        self.tombolo(&format!(
            "source add {id} --url {url} --from {tool} --path top {flags} --wait=false"
        ))
    }

    fn refresh(&self, play: &Play<'_>) -> anyhow::Result<()> {
        self.tombolo(&format!("source sync {} --wait=false", play.id))
    }

    fn sync(&self, play: &Play<'_>, name: &str) -> anyhow::Result<()> {
        rig::retry("a revision", || {
            self.tombolo(&format!("rollout approve {}.{name}", play.id))
        })
    }

    fn report(&self, play: &Play<'_>) -> anyhow::Result<Report> {
        let mut report = Report::default();
        for source in self.sources(play)? {
            let (ready, name) = (
                condition(&source, "Ready"),
                text(&source["spec"]["definition"]["name"]),
            );
            report.add(&play.id, name, ready["status"] == "True", &ready["message"]);
            report.is_busy |= ready["status"] != "True" && condition(&source, "Stalled")["status"] != "True"
                || meta::annotation(&source, "apps.tombolo.io/fetch")
                    != source["status"]["lastHandledFetch"].as_str();
        }
        Ok(report)
    }
}
