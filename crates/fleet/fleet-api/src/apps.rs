//! The `apps.clusternet.io/v1alpha1` API: the objects to deliver, their target clusters and their overrides.

use crd::Column;
use machinery::ApiResource;

pub const GROUP: &str = "apps.clusternet.io";
pub const VERSION: &str = "v1alpha1";
pub const SUBSCRIPTIONS: ApiResource =
    ApiResource::namespaced(GROUP, VERSION, "subscriptions", "Subscription");
pub const BASES: ApiResource = ApiResource::namespaced(GROUP, VERSION, "bases", "Base");
pub const DESCRIPTIONS: ApiResource = ApiResource::namespaced(GROUP, VERSION, "descriptions", "Description");
pub const FEED_INVENTORIES: ApiResource =
    ApiResource::namespaced(GROUP, VERSION, "feedinventories", "FeedInventory");
pub const LOCALIZATIONS: ApiResource =
    ApiResource::namespaced(GROUP, VERSION, "localizations", "Localization");
pub const GLOBALIZATIONS: ApiResource =
    ApiResource::cluster(GROUP, VERSION, "globalizations", "Globalization");
pub const HELM_CHARTS: ApiResource = ApiResource::namespaced(GROUP, VERSION, "helmcharts", "HelmChart");
pub const HELM_RELEASES: ApiResource = ApiResource::namespaced(GROUP, VERSION, "helmreleases", "HelmRelease");
pub const MANIFESTS: ApiResource = ApiResource::namespaced(GROUP, VERSION, "manifests", "Manifest");

mod description;

mod helm;
mod inventory;
mod overrides;
mod subscription;

pub use description::*;

pub use helm::*;
pub use inventory::*;
pub use overrides::*;
pub use subscription::*;

use crate::crd_spec::CrdSpec;
use schemars::{JsonSchema, Schema, SchemaGenerator};

/// Returns the schema of an integer without a `format`.
fn plain_integer(_: &mut SchemaGenerator) -> Schema {
    schemars::json_schema!({"type": "integer"})
}

const CATEGORIES: &[&str] = &["clusternet"];

pub(crate) const CRD_SPECS: &[CrdSpec] = &[
    CrdSpec {
        resource: SUBSCRIPTIONS,
        short_names: &["sub", "subs"],
        categories: CATEGORIES,
        status: true,
        columns: &[
            Column::new("CLUSTERS", ".status.desiredReleases", "integer"),
            Column::text("APPLIED", r#".status.conditions[?(@.type=="Applied")].status"#),
            Column::text(
                "AVAILABLE",
                r#".status.conditions[?(@.type=="Available")].status"#,
            ),
            Column::age("AGE"),
        ],
        schema: Subscription::json_schema,
    },
    CrdSpec {
        resource: BASES,
        short_names: &[],
        categories: CATEGORIES,
        status: false,
        columns: &[Column::age("AGE")],
        schema: Base::json_schema,
    },
    CrdSpec {
        resource: DESCRIPTIONS,
        short_names: &["desc"],
        categories: CATEGORIES,
        status: true,
        columns: &[
            Column::text("DEPLOYER", ".spec.deployer"),
            Column::text("STATUS", ".status.phase"),
            Column::age("AGE"),
        ],
        schema: Description::json_schema,
    },
    CrdSpec {
        resource: FEED_INVENTORIES,
        short_names: &["finv"],
        categories: CATEGORIES,
        status: false,
        columns: &[],
        schema: FeedInventory::json_schema,
    },
    CrdSpec {
        resource: LOCALIZATIONS,
        short_names: &["loc", "local"],
        categories: CATEGORIES,
        status: false,
        columns: &[Column::age("AGE")],
        schema: Localization::json_schema,
    },
    CrdSpec {
        resource: GLOBALIZATIONS,
        short_names: &["glob", "global"],
        categories: CATEGORIES,
        status: false,
        columns: &[Column::age("AGE")],
        schema: Globalization::json_schema,
    },
    CrdSpec {
        resource: HELM_CHARTS,
        short_names: &["chart", "charts"],
        categories: CATEGORIES,
        status: true,
        columns: &[
            Column::text("CHART", ".spec.chart"),
            Column::text("VERSION", ".spec.version"),
            Column::text("REPO", ".spec.repo"),
            Column::text("STATUS", ".status.phase"),
            Column::age("AGE"),
        ],
        schema: HelmChart::json_schema,
    },
    CrdSpec {
        resource: HELM_RELEASES,
        short_names: &["hr"],
        categories: CATEGORIES,
        status: true,
        columns: &[
            Column::text("CHART", ".spec.chart"),
            Column::text("VERSION", ".spec.version"),
            Column::text("REPO", ".spec.repo"),
            Column::text("STATUS", ".status.phase"),
            Column::age("AGE"),
        ],
        schema: HelmRelease::json_schema,
    },
    CrdSpec {
        resource: MANIFESTS,
        short_names: &[],
        categories: CATEGORIES,
        status: false,
        columns: &[Column::age("AGE")],
        schema: Manifest::json_schema,
    },
];
