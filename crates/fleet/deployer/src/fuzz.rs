//! Bodies of fuzz tests: each takes any bytes and must not panic.

use fleet_api::entry::Entry;
use jiff::Timestamp;
use k8s_client::ObjectKey;
use serde_json::Value;

use crate::desired::Desired;
use crate::{drift, fields, plan, step};

/// Checks that planning and reporting survive an arbitrary Description from an untrusted hub.
pub fn fuzz_description(bytes: &[u8]) {
    let Ok(description) = serde_json::from_slice::<Value>(bytes) else {
        return;
    };
    let (entries, _) = plan::entries(&description);
    for entry in &entries {
        let Entry::Object(object) = &entry.entry else {
            continue;
        };
        let desired = &Desired::new(object.clone(), &ObjectKey::from_object(&description));
        let mut live = desired.object.clone();
        if let Some(map) = live.as_object_mut() {
            map.insert("spec".to_owned(), description["spec"].clone());
        }
        step::step(
            desired,
            &drift::view(live.clone()),
            None,
            |_| false,
            Timestamp::UNIX_EPOCH,
        );
        let configuration = desired.configuration(Some(&live));
        fields::migrate_managed_fields(&configuration, &live);
        step::client_side_patch(&configuration, &live);
        assert_eq!(
            drift::differences(desired, &desired.object),
            [],
            "an object does not differ from itself"
        );
    }
    plan::leftovers(&description, plan::recorded(&description), &plan::ids(&entries));
}
