//! What `install` and `join` print: [`Hub`] and [`Agent`]. The Helm charts are generated from the same functions, by
//! `cargo xtask codegen charts`.

#[cfg(test)]
mod chart;
mod console;
mod workload;

use fleet_api::install::{
    AgentOptions, HubClusterOptions, MemberOptions, agent, bootstrap_secret, hub_cluster, member,
};
use fleet_api::names::{CONTROLLERS, SYSTEM_NAMESPACE};
use serde_json::{Value, json};

pub use crate::console::Console;
pub use crate::workload::Workloads;
use crate::workload::{container, extend};

const SOURCE_WEBHOOK_PORT: u16 = 9_292;

fn add_feature_gates(deployment: &mut Value, gates: Option<&str>) {
    let flag = gates.map(|it| json!(format!("--feature-gates={it}")));
    extend(&mut container(deployment)["args"], flag);
}

/// The components of a hub cluster.
#[derive(Debug, Default)]
pub struct Hub {
    pub fleet: Option<HubClusterOptions>,
    pub search: Option<search_api::install::Options>,
    pub has_edge: bool,
    pub console: Option<Console>,
    /// The image of the edge component and the console.
    pub image: Option<String>,
    pub has_source_webhook: bool,
    /// What commit statuses link to.
    pub console_url: Option<String>,
    /// As `HOST=HELPER`.
    pub credential_helpers: Vec<String>,
    /// The `--feature-gates` of the fleet's roles.
    pub feature_gates: Option<String>,
    pub workloads: Workloads,
}

impl Hub {
    /// Returns the objects in creation order.
    pub fn objects(&self) -> Vec<Value> {
        let mut objects = self.fleet.as_ref().map(hub_cluster).unwrap_or_default();
        for deployment in objects.iter_mut().filter(|it| it["kind"] == "Deployment") {
            add_feature_gates(deployment, self.feature_gates.as_deref());
        }
        if let Some(controllers) = objects
            .iter_mut()
            .find(|it| it["kind"] == "Deployment" && it["metadata"]["name"] == CONTROLLERS)
        {
            let helpers = self.credential_helpers.join(",");
            let flags = [
                self.console_url.as_ref().map(|it| format!("--console-url={it}")),
                (!helpers.is_empty()).then(|| format!("--credential-helper={helpers}")),
                self.has_source_webhook
                    .then(|| format!("--source-webhook-address=0.0.0.0:{SOURCE_WEBHOOK_PORT}")),
            ];
            extend(
                &mut container(controllers)["args"],
                flags.into_iter().flatten().map(Value::from),
            );
            objects.extend(self.has_source_webhook.then(|| json!({
                "apiVersion": "v1", "kind": "Service", "metadata": {"name": "tombolo-source-webhook", "namespace": SYSTEM_NAMESPACE},
                "spec": {"selector": {"app": CONTROLLERS}, "ports": [{"port": 80, "targetPort": SOURCE_WEBHOOK_PORT}]},
            })));
        }
        objects.extend(self.search.iter().flat_map(search_api::install::manifests));
        if self.has_edge {
            objects.extend(pools::install::manifests(self.image.as_deref()));
        }
        let image = self.image.as_deref().unwrap_or_default();
        objects.extend(self.console.iter().flat_map(|it| it.objects(image)));
        self.workloads.configure(objects)
    }
}

/// The agent of a member cluster.
#[expect(missing_debug_implementations, reason = "holds a token")]
pub struct Agent<'a> {
    pub image: &'a str,
    pub name: &'a str,
    pub hub_url: &'a str,
    pub token: &'a str,
    /// The hub's CA in PEM, unless the system's CAs cover it.
    pub ca: Option<&'a str>,
    /// As `KEY=VALUE`.
    pub labels: &'a [String],
    pub is_metered: bool,
    pub feature_gates: Option<&'a str>,
    /// Whether the objects include the ServiceExport CRD.
    pub has_export_crd: bool,
    pub permissions: &'a MemberOptions,
    pub workloads: &'a Workloads,
}

impl Agent<'_> {
    /// Returns the objects in creation order.
    pub fn objects(&self) -> Vec<Value> {
        let mut deployment = agent(&AgentOptions {
            image: self.image,
            hub_url: self.hub_url,
            name: Some(self.name),
            sync_mode: None,
            replicas: 1,
            has_ca: self.ca.is_some(),
        });
        if !self.labels.is_empty() {
            extend(
                &mut container(&mut deployment)["args"],
                [json!("--cluster-labels"), json!(self.labels.join(","))],
            );
        }
        extend(
            &mut container(&mut deployment)["args"],
            self.is_metered.then(|| json!("--metered")),
        );
        add_feature_gates(&mut deployment, self.feature_gates);
        let mut objects = member(self.permissions);
        objects.extend(self.has_export_crd.then(fleet_api::mcs::export_crd));
        objects.extend([bootstrap_secret(self.token, self.ca), deployment]);
        self.workloads.configure(objects)
    }

    /// Returns the values with which the agent's chart renders [`Self::objects`].
    pub fn helm_values(&self) -> Value {
        let MemberOptions {
            allow,
            allow_all,
            team_roles,
        } = self.permissions;
        let Workloads {
            replicas,
            resources,
            node_selector,
            tolerations,
            pull_secrets,
            omits_node_affinity,
            tls_secret,
        } = self.workloads;
        let added = allow.iter().skip(MemberOptions::default().allow.len());
        let allow = added.flat_map(|it| {
            it.resources
                .iter()
                .map(|name| format!("{}/{name}", it.group).trim_start_matches('/').to_owned())
        });
        let all = json!({
            "image": self.image, "name": self.name, "parentURL": self.hub_url, "token": self.token, "ca": self.ca, "labels": self.labels,
            "allow": Vec::from_iter(allow), "allowAll": allow_all, "teams": team_roles.is_some(), "teamRoles": team_roles, "metered": self.is_metered,
            "replicas": replicas, "resources": resources, "nodeSelector": node_selector, "tolerations": tolerations, "imagePullSecrets": pull_secrets,
            "noNodeAffinity": omits_node_affinity, "tlsSecret": tls_secret, "featureGates": self.feature_gates, "serviceExportCRD": self.has_export_crd,
        });
        // Defaults are left out, so that they do not override another values file.
        let fields = all.as_object().cloned().unwrap_or_default().into_iter();
        fields
            .filter(|(_, it)| ![json!(null), json!([]), json!(false)].contains(it))
            .collect()
    }
}
