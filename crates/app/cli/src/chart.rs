//! Builds the HelmChart and the Override of `apply --chart`.

use std::path::{Path, PathBuf};

use application::applied;
use application::manifest::ParseError;
use distribution::attachment;
use distribution::overrides::scoped::merge_values;
use fleet_api::apps::HELM_CHARTS;
use fleet_api::chart_archive::Archives;
use fleet_api::feed::Feed;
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
    /// The repository's URL, followed by `/` and the chart's name, or else the chart's directory.
    pub reference: String,
    pub version: Option<String>,
    /// Values files, of which a later one wins. Without any, the values stay, as with `helm upgrade`.
    pub values: Vec<PathBuf>,
}

impl ChartOptions {
    /// Returns the objects, which have the Subscription's name and namespace. The release goes to the command's namespace.
    ///
    /// # Errors
    /// Returns an [`Error`] for an invalid reference or file, and if an existing release would move.
    pub async fn source(&self, hub: &mut Hub, subscription: &SubscriptionName) -> Result<Source, Error> {
        let (mut spec, archives) = self.locate(hub).await?;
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
        spec["targetNamespace"] = json!(target);
        if current.is_none() {
            warn_of_second_release(hub, &subscription.name, &spec).await;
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
        let mut objects = Vec::from_iter(overriding.into_iter().chain([object(HELM_CHARTS, spec)]));
        let checked =
            gitops::check_charts(&helm::Helm::new(helm::Options::default()), &objects, &archives).await;
        checked
            .map_err(|it| Error::Failed(it.to_string()))?
            .iter()
            .for_each(|it| hub.warn(it));
        objects.extend(attachment::for_charts(
            &subscription.namespace,
            objects.iter(),
            &archives,
        ));
        Ok(Source::Objects(objects))
    }

    /// Returns the fields of the HelmChart that say which chart it is, and the archive of a directory.
    async fn locate(&self, hub: &Hub) -> Result<(Value, Archives), Error> {
        let usage = |text: &str| Err(Error::Usage(text.to_owned()));
        let directory = Path::new(&self.reference)
            .canonicalize()
            .ok()
            .filter(|it| it.is_dir());
        match (split_reference(&self.reference), directory, &self.version) {
            (Some((repo, chart)), _, Some(version)) => Ok((
                json!({"repo": repo, "chart": chart, "version": version}),
                Archives::new(),
            )),
            (Some(_), _, None) => usage("--chart: a chart from a repository needs --version"),
            (None, Some(_), Some(_)) => {
                usage("--version: a chart's directory has only the version in its Chart.yaml")
            }
            (None, Some(directory), None) => {
                let omitted = self.values.iter().filter_map(|it| it.canonicalize().ok());
                let omitted = omitted.filter(|it| !it.ends_with("values.yaml")).collect();
                let chart = gitops::Chart {
                    root: "/".into(),
                    directory,
                    omitted,
                    plain_http: false,
                };
                let (packed, mut spec) = (
                    chart.pack(&helm::Helm::new(helm::Options::default())).await?,
                    json!({}),
                );
                packed.warnings.iter().for_each(|it| hub.warn(it));
                packed.write_to(&mut spec);
                Ok((spec, Archives::from([(packed.digest, packed.archive)])))
            }
            (None, None, _) => usage(
                "--chart: expected a directory, or a repository's URL and a name, such as https://charts.example.com/web or \
                 oci://example.com/charts/web",
            ),
        }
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

/// A release is named after its Subscription or Source, so another name does not rename it.
pub(crate) async fn warn_of_second_release(hub: &Hub, name: &str, spec: &Value) {
    let all = hub
        .client
        .list_all(&HELM_CHARTS, None, &k8s_client::ListOptions::default())
        .await
        .unwrap_or_default();
    let mut others = all.items;
    others.retain(|it| {
        let [other, own] = [&it["spec"], spec].map(fleet_api::apps::HelmChartSpec::view);
        other.options().chart() == own.options().chart()
            && other.target_namespace() == own.target_namespace()
            && machinery::meta::name(it) != name
    });
    if others.is_empty() {
        return;
    }
    // A HelmChart outlives a Subscription that was deleted with kubectl, but its release does not.
    let options = k8s_client::ListOptions::default();
    if let Ok(users) = hub
        .client
        .list_all(&fleet_api::apps::SUBSCRIPTIONS, None, &options)
        .await
    {
        let users = users.items.iter().filter(|it| machinery::meta::name(it) != name);
        let feeds = Vec::from_iter(users.flat_map(Feed::all_from_spec));
        others.retain(|chart| feeds.iter().any(|it| it.is_same(&Feed::from_object(chart))));
    }
    if let Some(other) = others.first() {
        let other = machinery::meta::namespaced_name(other);
        hub.warn(&format!(
            "this installs a second release beside HelmChart {other}, and takes over neither its objects nor its data"
        ));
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
