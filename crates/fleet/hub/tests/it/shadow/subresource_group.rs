//! An API group that has only subresources, next to a normal group with the same plural.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::BoxFuture;
use http::Response;
use kube_http::RequestInfo;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use super::*;

const SUBRESOURCE_GROUP: &str = "subresources.example.io";

/// Serves `start` and `stop` for the machines of another group.
struct SubresourceGroup;

impl GroupHandler for SubresourceGroup {
    fn group(&self) -> &str {
        SUBRESOURCE_GROUP
    }

    fn version(&self) -> &str {
        "v1"
    }

    fn discovery(&self) -> Value {
        let resource = |name: &str| json!({"name": name, "singularName": "", "namespaced": true, "kind": "Machine", "verbs": ["update"]});
        json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": format!("{SUBRESOURCE_GROUP}/v1"),
            "resources": [resource("machines/start"), resource("machines/stop")]})
    }

    fn handle(&self, _: RequestInfo, _: UserInfo, _: Request<Body>) -> BoxFuture<'_, Response<Body>> {
        Box::pin(std::future::ready(Response::new(Body::from("{}"))))
    }
}

#[derive(Clone, Default)]
struct LogCounter(Arc<AtomicUsize>);

impl Visit for LogCounter {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "group_version" && format!("{value:?}").contains(SUBRESOURCE_GROUP) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Subscriber for LogCounter {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= tracing::Level::INFO
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        event.record(&mut self.clone());
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

#[tokio::test(start_paused = true)]
async fn ignores_a_group_with_only_subresources() {
    let logs = LogCounter::default();
    let _guard = runtime::trace_thread(logs.clone());
    let fixture = Fixture::start_with_group(Some(Arc::new(SubresourceGroup))).await;
    let mut machines = widget_crd();
    machines["metadata"]["name"] = json!("machines.example.io");
    machines["spec"]["names"] =
        json!({"plural": "machines", "singular": "machine", "kind": "Machine", "listKind": "MachineList"});
    fixture
        .client
        .create(&kubernetes::CUSTOM_RESOURCE_DEFINITIONS, None, &machines)
        .await
        .expect("a valid CRD");
    for _ in 0..3 {
        tokio::time::sleep(Duration::from_secs(60)).await;
    }
    let (_, discovery) = fixture.send("GET", "", &[], &Value::Null).await;
    let served = discovery["resources"].as_array().expect("a list").iter();
    let served: Vec<(&str, &str)> = served
        .filter_map(|it| Some((it["name"].as_str()?, it["group"].as_str()?)))
        .filter(|(name, _)| name.starts_with("machines") || *name == "deployments")
        .collect();
    assert_eq!(served, [("deployments", "apps"), ("machines", "example.io")]);

    let machine =
        json!({"apiVersion": "example.io/v1", "kind": "Machine", "metadata": {"name": "m"}, "spec": {}});
    fixture.create("/namespaces/a/machines", &machine).await;
    assert_eq!(
        fixture.manifest("machines.a.m").await["template"]["apiVersion"],
        "example.io/v1"
    );
    let subresource = "/namespaces/a/machines/m/start";
    assert_eq!(fixture.send("PUT", subresource, &[], &machine).await.0, 404);
    fixture.create(DEPLOYMENTS, &deployment("web")).await;

    assert_eq!(logs.0.load(Ordering::Relaxed), 1, "logged only once");
}
