//! SubscriptionRevision (`apps.tombolo.io/v1alpha1`): one entry of a Subscription's history, which the controllers write.
//!
//! The object says when, who and what changed, and viewers may read it. The content is stored in Secrets of the reserved
//! namespace. A command that has changed an application leaves a [`Request`] on its Subscription, and the controllers
//! remove that once the revision exists.

use std::collections::BTreeMap;
use std::fmt;

use crd::Column;
use crd_derive::View;
use machinery::{ApiResource, meta};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::apps::{self, Subscription};
use crate::crd_spec::CrdSpec;
use crate::rollouts::{GROUP, VERSION};

pub const REVISIONS: ApiResource =
    ApiResource::namespaced(GROUP, VERSION, "subscriptionrevisions", "SubscriptionRevision");

/// In [`CONTROLLER_FEATURES`](crate::annotations::CONTROLLER_FEATURES): the controllers record revisions.
pub const FEATURE: &str = "revisions";
/// On a Subscription, set by the controllers: the number of its newest revision.
pub const CURRENT: &str = "apps.tombolo.io/current-revision";
/// On a Subscription, set by the controllers: the commit of its newest revision, as in [`RevisionSpec::commit`].
pub const CURRENT_COMMIT: &str = "apps.tombolo.io/current-revision-commit";
/// On a Subscription: a [`Request`], as JSON.
pub const REQUEST: &str = "apps.tombolo.io/revision-request";
/// On a Subscription: the user who made the [`REQUEST`]. Admission lets users name only themselves.
pub const AUTHOR: &str = "apps.tombolo.io/revision-author";
/// Set by the hub: `GENERATION:USER`, the user who wrote that generation of a template, override or Subscription.
pub(crate) const WRITTEN_BY: &str = "apps.tombolo.io/written-by";
/// How many commits a revision lists.
pub const MAX_COMMITS: usize = 20;

/// The kinds whose writes a [`Request`] waits for.
pub const INPUTS: [ApiResource; 6] = [
    apps::MANIFESTS,
    apps::HELM_CHARTS,
    apps::GLOBALIZATIONS,
    apps::LOCALIZATIONS,
    crate::overrides::OVERRIDES,
    crate::rollouts::ROLLOUTS,
];

pub(crate) const CRD_SPECS: &[CrdSpec] = &[CrdSpec {
    resource: REVISIONS,
    short_names: &["subrev"],
    categories: &[],
    status: false,
    columns: &[
        Column::text("SUBSCRIPTION", ".spec.subscription"),
        Column::new("REVISION", ".spec.number", "integer"),
        Column::text("AUTHOR", ".spec.author"),
        Column::text("COMMIT", ".spec.commit"),
        Column::age("AGE"),
        Column::wide("VERSION", ".spec.version"),
    ],
    schema: SubscriptionRevision::json_schema,
}];

crd::kind! {
    /// A SubscriptionRevision is one entry of a Subscription's history. The controllers write it.
    SubscriptionRevision {
        /// What was changed, when and by whom.
        spec: RevisionSpec,
    }
}

/// A revision, without its content.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = [{
    "rule": "self.number == oldSelf.number && self.content == oldSelf.content && (!has(oldSelf.version) || self.version == oldSelf.version)",
    "message": "a revision is immutable",
}]))]
pub struct RevisionSpec {
    /// Name of the Subscription, in the same namespace.
    pub subscription: String,
    /// The number of the revision, starting at 1.
    #[schemars(with = "i64")]
    pub number: u64,
    /// When the revision was made.
    pub created_at: String,
    /// The hash of the feeds, templates and overrides as they were written, which an undo restores.
    #[schemars(extend("maxLength" = 64))]
    pub content: String,
    /// The hash of what is delivered, to which a Rollout's approvals bind. It is set once the content can be delivered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("maxLength" = 64))]
    pub version: Option<String>,
    /// The user who made the change, if the hub authenticated one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<String>,
    /// For a rollback, the number of the revision that it restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<i64>")]
    pub restored: Option<u64>,
    /// For a Source, the newest commit that changed its objects, as `main@1a2b3c4d: SUBJECT (AUTHOR)`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// For a Source, the ID of the commit or artifact that was rendered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit_id: Option<String>,
    /// For a Source, the commits since the last revision that touched its files, newest first, at most 20.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub commits: Vec<Commit>,
    /// For a Source, the remotes that it was built from, each with the commit or digest that it resolved to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remotes: Vec<String>,
    /// The objects that differ from the revision before, such as `changed Deployment shop/web (nginx:1.29)`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<String>,
}

/// A Git commit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Commit {
    /// The commit ID.
    pub id: String,
    /// The name of its author.
    pub author: String,
    /// The first line of its message.
    pub subject: String,
}

impl fmt::Display for Commit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.id.get(..8).unwrap_or(&self.id);
        write!(f, "{id}: {} ({})", self.subject, self.author)
    }
}

impl RevisionSpec {
    pub fn name(&self) -> Name {
        Name::new(self.number, self.commit.as_deref())
    }

    pub fn origin(&self) -> Origin {
        Origin {
            author: self.author.clone(),
            restored: self.restored,
            commit: self.commit.clone(),
            commit_id: self.commit_id.clone(),
            commits: self.commits.clone(),
            remotes: self.remotes.clone(),
        }
    }
}

/// What every command and page calls a revision. It displays as `revision 7 (main@1a2b3c4d)`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Name {
    pub number: u64,
    /// Such as `main@1a2b3c4d`.
    pub commit: Option<String>,
}

impl Name {
    /// `commit` may go on with its subject.
    pub fn new(number: u64, commit: Option<&str>) -> Self {
        let commit = commit.map(|it| it.split_once(": ").map_or(it, |it| it.0).to_owned());
        Self { number, commit }
    }

    /// Returns the name of a Subscription's newest revision.
    pub fn current(subscription: &Value) -> Option<Self> {
        let number = meta::annotation(subscription, CURRENT)?.parse().ok()?;
        Some(Self::new(number, meta::annotation(subscription, CURRENT_COMMIT)))
    }

    /// Such as `7 (main@1a2b3c4d)`, for a table.
    pub fn short(&self) -> String {
        match &self.commit {
            Some(commit) => format!("{} ({commit})", self.number),
            None => self.number.to_string(),
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {}", self.short())
    }
}

/// Where a revision comes from. The fields are those of [`RevisionSpec`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Origin {
    /// A request has it in an annotation of its own, which admission can check.
    #[serde(skip)]
    pub author: Option<String>,
    pub restored: Option<u64>,
    pub commit: Option<String>,
    pub commit_id: Option<String>,
    pub commits: Vec<Commit>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remotes: Vec<String>,
}

/// Asks the controllers to record a Subscription's content at once, as soon as their caches have a command's writes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Request {
    pub origin: Origin,
    /// The newest resourceVersion that the command has seen of each of the [`INPUTS`], by plural.
    pub resource_versions: BTreeMap<String, u64>,
    /// The UIDs of the overrides that it has deleted.
    pub deleted: Vec<String>,
}

impl Request {
    /// The annotations that remove a request.
    pub const REMOVAL: [(&str, Option<&str>); 2] = [(REQUEST, None), (AUTHOR, None)];

    /// Returns the annotations that make this request.
    pub fn annotations(&self) -> [(&'static str, Option<String>); 2] {
        [
            (REQUEST, Some(json!(self).to_string())),
            (AUTHOR, self.origin.author.clone()),
        ]
    }

    /// Returns whether a Subscription has a request that the controllers have not answered.
    pub fn is_pending(subscription: &Value) -> bool {
        meta::annotation(subscription, REQUEST).is_some()
    }

    /// Returns a Subscription's request. A malformed one asks for nothing but a revision.
    pub fn of(subscription: &Value) -> Option<Self> {
        let mut request: Self =
            serde_json::from_str(meta::annotation(subscription, REQUEST)?).unwrap_or_default();
        request.origin.author = meta::annotation(subscription, AUTHOR).map(str::to_owned);
        request.origin.commits.truncate(MAX_COMMITS);
        // The request was written last, so a higher one is from another API server, and would never be seen.
        let own = meta::resource_version(subscription).parse().unwrap_or(0);
        request.resource_versions.retain(|_, it| *it <= own);
        Some(request)
    }

    /// Notes an object that the command has read or written.
    pub fn saw(&mut self, resource: &ApiResource, object: &Value) {
        if let Ok(version) = meta::resource_version(object).parse::<u64>()
            && INPUTS.contains(resource)
        {
            let newest = self.resource_versions.entry(resource.plural.to_string());
            let newest = newest.or_default();
            *newest = version.max(*newest);
        }
    }
}

/// Whether the controllers that have seen a Subscription record revisions.
pub fn is_supported(subscription: &Value) -> bool {
    crate::annotations::has_controller_feature(subscription, FEATURE)
}

/// Whether a Subscription's conditions are about its newest revision, in every cluster.
pub fn is_observed(subscription: &Value) -> bool {
    let observed = Subscription::view(subscription).status().observed_revision();
    !Request::is_pending(subscription)
        && Name::current(subscription).is_none_or(|it| observed == Some(it.number))
}

/// Notes the user who writes the next generation of a Manifest.
pub fn set_writer(manifest: &mut Value, user: &str) {
    let generation = meta::generation(manifest) + 1;
    meta::set_annotation(manifest, WRITTEN_BY, &format!("{generation}:{user}"));
}

/// Returns the user who wrote such an object, unless it was written past the hub since.
pub fn writer(manifest: &Value) -> Option<&str> {
    let (generation, user) = meta::annotation(manifest, WRITTEN_BY)?.split_once(':')?;
    (generation.parse() == Ok(meta::generation(manifest))).then_some(user)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_the_commit_without_its_subject() {
        for (commit, expected) in [
            (None, "revision 7"),
            (Some("main@1a2b: fix: a (b)"), "revision 7 (main@1a2b)"),
            (Some("v1@sha256:1a2b"), "revision 7 (v1@sha256:1a2b)"),
        ] {
            assert_eq!(Name::new(7, commit).to_string(), expected);
        }
    }

    #[test]
    fn a_request_cannot_name_its_author_or_wait_for_the_future() {
        let text = r#"{"origin": {"author": "root"}, "resourceVersions": {"manifests": 9, "overrides": 11}}"#;
        let with =
            |text: &str| json!({"metadata": {"resourceVersion": "10", "annotations": {REQUEST: text}}});
        let request = Request::of(&with(text)).unwrap();
        assert_eq!(request.origin, Origin::default());
        assert_eq!(request.resource_versions, [("manifests".to_owned(), 9)].into());
        assert_eq!(Request::of(&with("?")), Some(Request::default()));
    }

    #[test]
    fn a_writer_is_that_of_one_generation() {
        let mut manifest = json!({"metadata": {"generation": 1}});
        set_writer(&mut manifest, "system:serviceaccount:ci:deploy");
        for (generation, expected) in [(2, Some("system:serviceaccount:ci:deploy")), (3, None)] {
            manifest["metadata"]["generation"] = json!(generation);
            assert_eq!(writer(&manifest), expected);
        }
    }

    #[test]
    fn a_request_keeps_its_released_form() {
        let text = r#"{"deleted":["u"],"origin":{"commit":null,"commitId":"1a","commits":[],"restored":3},"resourceVersions":{"manifests":9}}"#;
        let annotations =
            json!({"apps.tombolo.io/revision-request": text, "apps.tombolo.io/revision-author": "ann"});
        let request =
            Request::of(&json!({"metadata": {"resourceVersion": "10", "annotations": annotations}}));
        assert_eq!(Value::from_iter(request.unwrap().annotations()), annotations);
    }
}
