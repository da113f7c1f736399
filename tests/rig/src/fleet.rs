//! Starts a hub and its members.

use std::path::Path;

use anyhow::{Context as _, ensure};
use serde_json::json;

use crate::{Api, Options, Rig, list, output, retry, text};

const CLUSTERS: &str = "/apis/clusters.clusternet.io/v1beta1";

/// The arguments of `tombolo up`, except its directory and address.
pub fn hub_arguments(options: &Options, members: u16) -> String {
    // Only the demo's simulated members accept CRDs.
    let members = if options.real {
        String::new()
    } else {
        format!("--demo --members {members} ")
    };
    format!(
        "{members}--without search,pools,console --helm-concurrency 16 --retain-data 0 --allow-local-sources --feature-gates AppPusher=true"
    )
}

impl Rig {
    /// Returns the hub and the members. `has_nodes` is for real members.
    pub fn start_fleet(&mut self, count: u16, has_nodes: bool) -> anyhow::Result<(Api, Vec<Api>)> {
        let mut up = self.tombolo(&["up", "--listen", &format!("127.0.0.1:{}", self.port)]);
        up.args(hub_arguments(&self.options, count).split(' '));
        self.spawn("hub", up)?;
        let kubeconfig = self.path("hub/kubeconfig");
        retry("the hub", || {
            output(
                self.kubectl(&kubeconfig)?
                    .args(["get", "sources.apps.tombolo.io"]),
                "",
            )
        })?;
        let (hub, mut members) = (self.proxy("hub", &kubeconfig)?, Vec::new());
        for number in 1..=count {
            let name = format!("member-{number}");
            let kubeconfig = self.path(&format!("{name}.kubeconfig"));
            if self.options.real {
                self.start_control_plane(number, has_nodes)?;
                self.join(&name, &kubeconfig)?;
            } else {
                std::fs::write(
                    &kubeconfig,
                    retry(&name, || output(&mut self.tombolo(&["kubeconfig", &name]), ""))?,
                )?;
            }
            members.push(self.proxy(&name, &kubeconfig)?);
        }
        retry("an agent", || self.set_sync_mode(&hub, members.len()))?;
        Ok((hub, members))
    }

    fn join(&self, name: &str, kubeconfig: &Path) -> anyhow::Result<()> {
        let kubectl =
            |line: &str, input: &str| output(self.kubectl(kubeconfig)?.args(line.split(' ')), input);
        let url = format!("https://127.0.0.1:{}", self.port);
        kubectl(
            "apply -f -",
            &output(
                &mut self.tombolo(&[
                    "join",
                    "--name",
                    name,
                    "--parent-url",
                    &url,
                    "--allow-all",
                    "--teams",
                ]),
                "",
            )?,
        )?;
        kubectl(
            "-n clusternet-system scale deployment clusternet-agent --replicas=0",
            "",
        )?;
        let token = kubectl(
            "-n clusternet-system get secret clusternet-agent-bootstrap -o go-template={{.data.token|base64decode}}",
            "",
        )?;
        let mut agent = self.tombolo(&[
            "agent",
            "--secure-port=0",
            "--feature-gates=AppPusher=true",
            "--cluster-reg-name",
            name,
        ]);
        agent
            .args([
                "--cluster-reg-parent-url",
                &url,
                "--cluster-reg-token",
                &token,
                "--kubeconfig",
            ])
            .arg(kubeconfig);
        agent
            .arg("--cluster-reg-parent-ca")
            .arg(self.path("hub/pki/ca.crt"));
        self.spawn(name, agent)
    }

    /// Fails until all members are ready.
    fn set_sync_mode(&self, hub: &Api, count: usize) -> anyhow::Result<()> {
        let clusters = hub
            .request("GET", &format!("{CLUSTERS}/managedclusters"), None)?
            .context("no clusters")?;
        let is_ready = |cluster: &&serde_json::Value| {
            list(&cluster["status"]["conditions"])
                .iter()
                .any(|it| it["type"] == "Ready" && it["status"] == "True")
        };
        let ready: Vec<_> = list(&clusters["items"]).iter().filter(is_ready).collect();
        ensure!(ready.len() == count, "{} members are ready", ready.len());
        for metadata in ready
            .iter()
            .map(|it| &it["metadata"])
            .filter(|_| self.options.push)
        {
            let path = format!(
                "{CLUSTERS}/namespaces/{}/managedclusters/{}",
                text(&metadata["namespace"]),
                text(&metadata["name"])
            );
            hub.request("PATCH", &path, Some(&json!({"spec": {"syncMode": "Push"}})))?;
        }
        Ok(())
    }
}
