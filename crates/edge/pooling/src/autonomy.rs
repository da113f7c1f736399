//! Node autonomy: the Pods of an edge node outlive its link to the cloud. [`Autonomy::of`] is the one rule, which
//! [`binding`], [`lifecycle`] and the [`endpoints`] webhooks apply.

pub mod binding;
pub mod endpoints;
pub mod lifecycle;
pub mod monitor;

use edge_api::keys::{
    AUTONOMY_ANNOTATION, AUTONOMY_DURATION_ANNOTATION, BINDING_ANNOTATION, EDGE_WORKER_LABEL,
};
use machinery::json::items;
use machinery::meta;
use serde_json::Value;

const NOT_READY_TAINT: &str = "node.kubernetes.io/not-ready";
const UNREACHABLE_TAINT: &str = "node.kubernetes.io/unreachable";

/// How long the Pods of a node that is not ready stay on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Autonomy {
    /// As long as their own tolerations say.
    Off,
    /// As with `Off`, because the duration annotation cannot be parsed.
    Invalid,
    /// As with `Off`, because the node asks for autonomy but is not an edge node.
    NotEdge,
    /// This many seconds.
    Seconds(i64),
    /// Without a limit.
    Unlimited,
}

impl Autonomy {
    /// That of a Node. Only edge nodes can be autonomous.
    pub fn of(node: &Value) -> Self {
        let annotated = Self::annotated(node);
        if annotated.is_on() && meta::label(node, EDGE_WORKER_LABEL) != Some("true") {
            return Self::NotEdge;
        }
        annotated
    }

    fn annotated(node: &Value) -> Self {
        if [AUTONOMY_ANNOTATION, BINDING_ANNOTATION]
            .iter()
            .any(|key| meta::annotation(node, key) == Some("true"))
        {
            return Self::Unlimited;
        }
        let text = meta::annotation(node, AUTONOMY_DURATION_ANNOTATION).filter(|text| !text.is_empty());
        match text.map(machinery::cel::duration) {
            None => Self::Off,
            Some(None) => Self::Invalid,
            Some(Some(duration)) if duration.is_positive() => Self::Seconds(duration.as_secs()),
            Some(Some(_)) => Self::Unlimited,
        }
    }

    /// Whether the node is autonomous.
    pub fn is_on(self) -> bool {
        matches!(self, Self::Seconds(_) | Self::Unlimited)
    }
}

/// A condition of a Node or a Pod; null if it has none of this type.
fn condition<'a>(object: &'a Value, r#type: &str) -> &'a Value {
    let found = items(&object["status"]["conditions"]).find(|condition| condition["type"] == r#type);
    found.unwrap_or(&Value::Null)
}
