//! Stores the missing Payloads of a Description that is held, and is therefore not rendered as a whole.

use std::collections::BTreeSet;

use fleet_api::chart_archive;
use fleet_api::entry;
use fleet_api::payloads::PAYLOADS;
use serde_json::Value;

use super::attached::Attached;
use super::base::View;
use super::description::cluster;
use super::object::Input;
use super::pack::{IsStored, missing_chunks};
use crate::action::{Action, Plan};
use crate::feed::Feed;
use crate::overrides::Overrides;

/// Renders each object separately, and stores those that still have the content that a Description refers to.
pub fn plan(view: &View<'_>, templates: &[(&Feed, &Value)], is_stored: IsStored<'_>) -> Plan {
    let references = view.descriptions.iter().flat_map(|it| entry::references(it));
    let mut referenced = BTreeSet::from_iter(references.map(|it| it.digest));
    let undivided = Overrides {
        division: None,
        ..*view.overrides
    };
    let mut plan = Plan::default();
    let Ok(attached) = Attached::new(templates, view.packing.cache) else {
        return plan;
    };
    let selected = attached.select(cluster(view), &|| true);
    for (feed, manifest) in selected.as_ref().map_or(templates, |it| &it.templates) {
        for overrides in [view.overrides, &undivided] {
            let rendered = if feed.is_chart() {
                chart_archive::archive_of(manifest)
                    .and_then(|it| attached.archive(feed, &it, cluster(view)).ok())
            } else {
                let input = Input {
                    feed,
                    manifest,
                    version: None,
                    overrides,
                };
                input.render(view.packing.cache).ok()
            };
            let needed = rendered.filter(|it| referenced.remove(&it.digest));
            for object in needed.iter().flat_map(|it| missing_chunks(it, is_stored)) {
                plan.push(Action::Create {
                    resource: PAYLOADS,
                    object,
                });
            }
        }
    }
    plan
}
