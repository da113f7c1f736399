//! Creates the default FlowSchemas and PriorityLevelConfigurations, configures flow control from the stored ones, and
//! reports on each schema whether its level exists.

use std::sync::Arc;

use fairness::{FlowSchema, defaults};
use futures::future::try_join_all;
use machinery::json::list;
use machinery::{ApiError, conditions, meta};
use serde_json::{Value, json};
use storage_api::{ObjectSource, Resource};

use super::loopback::Loopback;
use super::reflector::WatchEvent;
use super::workqueue::{Controller, Requeue};
use crate::flow::FlowControl;
use crate::server::ApiServer;
use crate::{error, stored};

const GROUP: &str = "flowcontrol.apiserver.k8s.io";
const SCHEMAS: &str = "flowschemas";
const LEVELS: &str = "prioritylevelconfigurations";
/// The field manager of the condition `Dangling`, as in Kubernetes.
const MANAGER: &str = "api-priority-and-fairness-config-consumer-v1";

pub(super) struct FlowController {
    source: Arc<dyn ObjectSource>,
    flow_control: Arc<FlowControl>,
    env: clock::Env,
    api: Loopback,
}

impl FlowController {
    pub(super) fn new(server: &Arc<ApiServer>) -> Self {
        Self {
            source: server.source().clone(),
            flow_control: server.flow.clone(),
            env: server.env().clone(),
            api: Loopback::new(server),
        }
    }

    /// The resources that this controller watches.
    pub(super) fn resources() -> [Resource; 2] {
        [SCHEMAS, LEVELS].map(|plural| Resource::new(GROUP, plural))
    }

    pub(super) async fn sync(&self) -> Result<Requeue, ApiError> {
        let (schemas, levels) = (defaults::schemas(), defaults::levels());
        let created = futures::try_join!(
            self.create_missing(SCHEMAS, &schemas),
            self.create_missing(LEVELS, &levels)
        );
        // Apply the stored configuration even if writes fail.
        let (schemas, levels) = (self.list(SCHEMAS).await?, self.list(LEVELS).await?);
        self.flow_control.configure(&schemas, &levels);
        created?;
        try_join_all(schemas.iter().map(|schema| self.update_status(schema, &levels))).await?;
        Ok(Requeue::No)
    }

    async fn list(&self, plural: &str) -> Result<Vec<Value>, ApiError> {
        let page = stored::list_all(self.source.as_ref(), &Resource::new(GROUP, plural)).await;
        let objects = page.map_err(error::from_source)?.objects;
        Ok(objects.iter().map(Arc::as_ref).map(stored::parse).collect())
    }

    /// Creates the missing default objects.
    async fn create_missing(&self, plural: &str, desired: &[Value]) -> Result<(), ApiError> {
        let (existing, path) = (self.list(plural).await?, format!("/apis/{GROUP}/v1/{plural}"));
        let missing = desired
            .iter()
            .filter(|object| !contains_name(&existing, meta::name(object)));
        try_join_all(missing.map(|object| self.api.create(&path, object))).await?;
        Ok(())
    }

    async fn update_status(&self, schema: &Value, levels: &[Value]) -> Result<(), ApiError> {
        let spec = FlowSchema::from_object(schema);
        let level = spec.level();
        let (status, reason, suffix) = if contains_name(levels, level) {
            ("False", "Found", "and it exists")
        } else {
            ("True", "NotFound", "but there is no such object")
        };
        let dangling = json!({
            "type": "Dangling", "status": status, "reason": reason,
            "message": format!(
                "This FlowSchema references the PriorityLevelConfiguration object named {level:?} {suffix}"
            ),
            "lastTransitionTime": conditions::time(self.env.now()),
        });
        let before = list(&schema["status"]["conditions"]);
        let after = conditions::merge(before, dangling);
        if after != before {
            let revision = &schema["metadata"]["resourceVersion"];
            let dangling_condition = after.iter().find(|condition| condition["type"] == "Dangling");
            let name = meta::name(schema);
            let applied = json!({
                "apiVersion": schema["apiVersion"], "kind": schema["kind"],
                "metadata": {"name": name, "resourceVersion": revision}, "status": {"conditions": [dangling_condition]},
            });
            let path = format!("/apis/{GROUP}/v1/{SCHEMAS}/{name}/status?fieldManager={MANAGER}&force=true");
            self.api.apply(&path, &applied).await?;
        }
        Ok(())
    }
}

fn contains_name(objects: &[Value], name: &str) -> bool {
    objects.iter().any(|object| meta::name(object) == name)
}

impl Controller for FlowController {
    type Key = ();
    const NAME: &'static str = "flow control";

    fn observe(&self, _: &WatchEvent, dirty: &mut Vec<()>) {
        dirty.push(());
    }

    async fn reconcile(&self, (): &(), _: &mut Vec<()>) -> Result<Requeue, ApiError> {
        self.sync().await
    }
}
