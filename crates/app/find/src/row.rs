//! What a table shows of an object.

use kube_http::table::pods;
use machinery::conditions::condition;
use machinery::json::text;
use machinery::meta;
use serde_json::Value;

use crate::list::sort_key;
use crate::{Kinds, application_of, group_of};

/// The cells of one object.
#[derive(Debug)]
pub struct Row {
    /// Cluster, namespace, kind and name.
    key: [String; 4],
    group: String,
    status: String,
    pub created: String,
    images: String,
    pod: [String; 3],
    application: String,
}

impl Row {
    /// The number of columns in a table that is not wide.
    pub const NARROW: usize = 6;
    /// The number of columns in a wide table without APP, which a watch does not have.
    pub const WATCHED: usize = 10;

    pub fn of(object: &Value) -> Self {
        Self {
            key: sort_key(object).map(str::to_owned),
            group: group_of(meta::api_version(object)).to_owned(),
            status: status(object).unwrap_or_default(),
            created: meta::creation_timestamp(object).to_owned(),
            images: query::images(object).join(","),
            pod: pod_cells(object),
            application: application_of(object).to_owned(),
        }
    }

    pub fn kind_and_group(&self) -> (&str, &str) {
        (&self.key[2], &self.group)
    }

    /// Returns `CLUSTER/NAMESPACE/KIND/NAME`.
    pub fn name(&self, kinds: &Kinds) -> String {
        let [cluster, namespace, kind, name] = &self.key;
        format!(
            "{cluster}/{namespace}/{}/{name}",
            kinds.name(kind, &self.group).to_lowercase()
        )
    }

    /// Returns the header of [`Self::cells`], with `time` for the column of the creation time.
    pub fn header(time: &str) -> [&str; 11] {
        [
            "CLUSTER",
            "NAMESPACE",
            "KIND",
            "NAME",
            "STATUS",
            time,
            "IMAGES",
            "READY",
            "RESTARTS",
            "NODE",
            "APP",
        ]
    }

    /// Returns the cells, with `time` as the caller's form of the creation time.
    pub fn cells(&self, kinds: &Kinds, time: &str) -> Vec<String> {
        let [cluster, namespace, kind, name] = self.key.clone();
        let key = [cluster, namespace, kinds.name(&kind, &self.group), name];
        let rest = [self.status.clone(), time.to_owned(), self.images.clone()];
        let cells = key.into_iter().chain(rest).chain(self.pod.clone());
        cells.chain([self.application.clone()]).collect()
    }
}

/// Returns kubectl's STATUS, and says if an object runs but is not ready.
pub fn status(object: &Value) -> Option<String> {
    let status = query::status(object)?;
    let is_unready =
        status == "Running" && condition(object, "Ready").is_some_and(|it| it["status"] != "True");
    Some(if is_unready {
        status + " (not ready)"
    } else {
        status
    })
}

/// Returns a pod's READY, RESTARTS and NODE, as kubectl counts them. They are empty for another kind.
pub fn pod_cells(object: &Value) -> [String; 3] {
    if (meta::api_version(object), meta::kind(object)) != ("v1", "Pod") {
        return Default::default();
    }
    [
        pods::ready_cell(object),
        pods::restarts(object).0.to_string(),
        text(&object["spec"]["nodeName"]).to_owned(),
    ]
}
