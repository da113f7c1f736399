//! Builds the HelmChart and the Override of `apply --chart`.

use std::path::PathBuf;

use application::applied;
use application::manifest::ParseError;
use distribution::overrides::scoped::merge_values;
use fleet_api::apps::HELM_CHARTS;
use fleet_api::overrides::OVERRIDES;
use machinery::ApiResource;
use serde_json::{Value, json};

use crate::objects::read_error;
use crate::{Error, Source};
use fleet_client::resolve::ObjectRef;
use fleet_client::{Hub, SubscriptionName};
use fleet_client::{Namespaces, Scope};

/// A chart that is named on the command line.
#[derive(Debug, Clone)]
pub struct ChartOptions {
    /// The repository's URL, followed by `/` and the chart's name.
    pub reference: String,
    pub version: String,
    /// Values files, of which a later one wins. Without any, the values stay, as with `helm upgrade`.
    pub values: Vec<PathBuf>,
}

impl ChartOptions {
    /// Returns the objects, which have the Subscription's name and namespace. The release goes to the command's namespace.
    ///
    /// # Errors
    /// Returns an [`Error`] for an invalid reference or file, and if an existing release would move.
    pub async fn source(&self, hub: &mut Hub, subscription: &SubscriptionName) -> Result<Source, Error> {
        let (repo, chart) = split_reference(&self.reference).ok_or_else(|| {
            Error::Usage("--chart: expected a repository's URL and a name, such as https://charts.example.com/web or oci://example.com/charts/web".to_owned())
        })?;
        let target = hub
            .scope
            .list_namespace(&HELM_CHARTS)
            .unwrap_or("default")
            .to_owned();
        // `--namespace` becomes a default, because it would reject these objects if the Subscription is elsewhere.
        hub.scope = Scope::new(Namespaces::FromContext, target.clone());
        let own = hub.for_application(subscription);
        let live = async |resource| {
            applied::read(
                &own,
                &ObjectRef {
                    resource,
                    ..subscription.object_ref()
                },
            )
            .await
        };
        let object = |resource: ApiResource, spec: Value| {
            let metadata = json!({"namespace": subscription.namespace, "name": subscription.name});
            json!({"apiVersion": resource.api_version(), "kind": resource.kind, "metadata": metadata, "spec": spec})
        };

        let current = live(HELM_CHARTS).await?;
        if let Some(current) = current
            .as_ref()
            .map(|it| fleet_api::apps::HelmChart::view(it).spec().target_namespace())
            .filter(|it| *it != target)
        {
            return Err(Error::Usage(format!(
                "HelmChart {subscription} is installed in namespace {current:?}, and moving it to {target:?} would uninstall it; pass -n {current}, or remove it first with `tombolo delete --subscription {subscription}`"
            )));
        }
        let spec = json!({"repo": repo, "chart": chart, "version": self.version, "targetNamespace": target});
        if current.is_none() {
            warn_of_second_release(hub, &spec).await;
        }
        let overriding = if self.values.is_empty() {
            live(OVERRIDES).await?.map(|mut it| it["spec"].take())
        } else {
            let target = json!({"kind": HELM_CHARTS.kind, "name": subscription.name});
            Some(
                json!({"subscription": subscription.name, "target": target, "values": self.read_values(hub)?}),
            )
        };
        let overriding = overriding.map(|spec| object(OVERRIDES, spec));
        Ok(Source::Objects(
            overriding
                .into_iter()
                .chain([object(HELM_CHARTS, spec)])
                .collect(),
        ))
    }

    fn read_values(&self, hub: &Hub) -> Result<Value, Error> {
        let mut merged = json!({});
        for file in &self.values {
            let (bytes, path) = (std::fs::read(file).map_err(read_error(file))?, file.display());
            let invalid = |problem: String| {
                Error::Parse(ParseError {
                    path: path.to_string(),
                    problem,
                })
            };
            let documents =
                application::documents(&bytes, &mut |warning| hub.warn(&format!("{path}: {warning}")));
            for document in documents.map_err(invalid)?.into_iter().filter(|it| !it.is_null()) {
                if !document.is_object() {
                    return Err(invalid(
                        "values must be a map, such as \"replicas: 2\"".to_owned(),
                    ));
                }
                merge_values(&mut merged, document);
            }
        }
        Ok(merged)
    }
}

/// A release is named after its Subscription, so another name does not rename it.
async fn warn_of_second_release(hub: &Hub, spec: &Value) {
    let all = hub
        .client
        .list_all(&HELM_CHARTS, None, &k8s_client::ListOptions::default())
        .await
        .unwrap_or_default();
    if let Some(other) = all.items.iter().find(|it| {
        let [other, own] = [&it["spec"], spec].map(fleet_api::apps::HelmChartSpec::view);
        other.options().chart() == own.options().chart() && other.target_namespace() == own.target_namespace()
    }) {
        hub.warn(&format!("this installs a second release beside HelmChart {}, and takes over neither its objects nor its data", machinery::meta::namespaced_name(other)));
    }
}

fn split_reference(reference: &str) -> Option<(&str, &str)> {
    let (repo, chart) = reference.trim_end_matches('/').rsplit_once('/')?;
    (repo.contains("://") && !chart.contains([':', '@']) && !chart.ends_with(".tgz")).then_some((repo, chart))
}

#[test]
fn a_reference_is_a_repository_and_a_name() {
    assert_eq!(
        split_reference("oci://host:5000/a/web/"),
        Some(("oci://host:5000/a", "web"))
    );
    for invalid in [
        "web",
        "stable/web",
        "https://host",
        "https://host/web-1.0.0.tgz",
        "oci://host/web:1.0.0",
    ] {
        assert_eq!(split_reference(invalid), None, "{invalid}");
    }
}
