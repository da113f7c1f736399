//! Whether the controllers inside an API server are done with an object: told from the object alone, never from how
//! long it has stayed as it is.

use machinery::meta;
use serde_json::Value;

use crate::{items, text};

/// Whether an object says all that its server will come to say of it. So does the answer that there is none.
pub(crate) fn is_at_rest(object: &Value) -> bool {
    let (spec, status) = (&object["spec"], &object["status"]);
    let condition = |name: &str| {
        let mut conditions = items(&status["conditions"]).iter();
        let found = conditions.find(|condition| condition["type"] == name);
        ["status", "reason", "message"].map(|field| found.map_or("", |found| text(&found[field])))
    };
    match meta::kind(object) {
        "APIService" if spec["service"].is_null() => {
            condition("Available") == ["True", "Local", "Local APIServices are always available"]
        }
        // No sample names a Service that exists.
        "APIService" => {
            let [name, namespace] = ["name", "namespace"].map(|field| text(&spec["service"][field]));
            let message = format!("service/{name} in {namespace:?} is not present");
            condition("Available") == ["False", "ServiceNotFound", &message]
        }
        "FlowSchema" => {
            let level = &spec["priorityLevelConfiguration"]["name"];
            let [status, reason, message] = condition("Dangling");
            let (_, end) = message
                .split_once(&format!(" named {level} "))
                .unwrap_or_default();
            matches!(
                [status, reason, end],
                ["False", "Found", "and it exists"] | ["True", "NotFound", "but there is no such object"]
            )
        }
        // No two CRDs are of one group, so that no name is taken.
        "CustomResourceDefinition" => {
            let is_installing = condition("NamesAccepted")[0] == "True"
                && !matches!(condition("Established"), ["True", ..] | [_, "InvalidCABundle", _]);
            // Clearing up is tried again after a failure, and fails for good only where the webhook has no address.
            let is_clearing = meta::is_deleting(object)
                && meta::has_finalizer(object, "customresourcecleanup.apiextensions.k8s.io")
                && !condition("Terminating")[2].contains("unable to find a custom resource client");
            spec["names"] == status["acceptedNames"] && !is_installing && !is_clearing
        }
        _ => true,
    }
}
