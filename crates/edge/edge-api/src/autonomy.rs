//! Whether a Node is autonomous, and for how long. [`Autonomy::of`] is shared by the controllers and the proxy.

use machinery::meta;
use serde_json::Value;

use crate::keys::{AUTONOMY_ANNOTATION, AUTONOMY_DURATION_ANNOTATION, BINDING_ANNOTATION, EDGE_WORKER_LABEL};

/// How long the Pods of a node that is not ready stay on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Autonomy {
    /// No autonomy: the Pods' own tolerations apply.
    Off,
    /// As with `Off`, because the node has an autonomy annotation but is not an edge node.
    NotEdge,
    /// The Pods stay for this many seconds.
    Seconds(i64),
    /// The Pods stay indefinitely.
    Unlimited,
    /// As with `Unlimited`, because the duration annotation cannot be parsed: a typo must not evict a site's Pods.
    Invalid,
}

impl Autonomy {
    /// Returns a Node's autonomy. Only edge nodes can be autonomous.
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
        text.map_or(Self::Off, |text| Self::parse(text).unwrap_or(Self::Invalid))
    }

    /// Parses a Go duration, which may begin with days: `90m`, `7d`, `1d12h`.
    fn parse(text: &str) -> Option<Self> {
        let parse_go_duration = machinery::duration::parse;
        let duration = match text.split_once('d') {
            None => parse_go_duration(text)?,
            Some((days, rest)) if days.parse::<f64>().is_ok() => {
                // Go has no day unit: parse the days as hours along with the rest, then add 23 more hours per day.
                parse_go_duration(&format!("{days}h{rest}"))?
                    .checked_add(parse_go_duration(&format!("{days}h"))?.checked_mul(23)?)?
            }
            Some(_) => return None,
        };
        Some(if duration.is_positive() {
            Self::Seconds(duration.as_secs())
        } else {
            Self::Unlimited
        })
    }

    /// Whether the node is autonomous.
    pub fn is_on(self) -> bool {
        matches!(self, Self::Seconds(_) | Self::Unlimited | Self::Invalid)
    }
}
