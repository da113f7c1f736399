//! Stores the missing Payloads of a Description that is held, and is therefore not rendered as a whole.

use std::collections::BTreeSet;

use fleet_api::entry;
use fleet_api::payloads::PAYLOADS;
use serde_json::Value;

use super::base::{View, current_generic};
use super::object::Input;
use super::pack::{IsStored, missing_chunks};
use crate::action::{Action, Plan};
use crate::feed::Feed;
use crate::overrides::Overrides;

/// Renders each object separately, and stores those that still have the content that the Description refers to.
pub fn plan(view: &View<'_>, templates: &[(&Feed, &Value)], is_stored: IsStored<'_>) -> Plan {
    let references = current_generic(view).into_iter().flat_map(entry::references);
    let mut referenced = BTreeSet::from_iter(references.map(|it| it.digest));
    let undivided = Overrides {
        division: None,
        ..*view.overrides
    };
    let mut plan = Plan::default();
    for (feed, manifest) in templates.iter().filter(|it| !it.0.is_chart()) {
        for overrides in [view.overrides, &undivided] {
            let input = Input {
                feed,
                manifest,
                version: None,
                overrides,
            };
            let rendered = input.render(view.packing.cache).ok();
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
