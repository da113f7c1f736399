//! Leases.

use serde_json::Value;

use crate::{Strategy, paths};

pub(crate) static LEASE: Strategy = Strategy {
    create: Some(drop_disabled_fields),
    update: Some(|new, _| drop_disabled_fields(new)),
    validate: Some(|lease| {
        let duration = lease.at("spec.leaseDurationSeconds");
        duration.must(
            duration.int().is_none_or(|seconds| seconds > 0),
            "must be greater than 0",
        );
        lease.at("spec.leaseTransitions").not_negative();
    }),
    create_on_update: true,
    unconditional_update: false,
    ..Strategy::PLAIN
};

/// Drops the fields of coordinated leader election, whose feature gate is off by default.
fn drop_disabled_fields(lease: &mut Value) {
    paths::remove(lease, &["spec.strategy", "spec.preferredHolder"]);
}
