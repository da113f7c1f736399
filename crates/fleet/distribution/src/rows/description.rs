//! The row of a Description: what it delivers, and what its cluster reports.

use fleet_api::annotations;
use fleet_api::apps::{Description, ManifestStatusView};
use fleet_api::entry::Digest;
use fleet_api::payloads::Grant;
use fleet_api::view::unsigned;
use machinery::workload::Counts;
use machinery::{meta, resource};
use serde_json::Value;

use super::{Content, Rows, Shared, named};
use crate::dividing::replicas;
use crate::feed::Feed;
use crate::rollout::pre_pull;
use crate::status::{self, FeedReport, Notices};

/// What a cluster reports of one object.
#[derive(Debug, Hash)]
pub(crate) struct ObjectRow {
    pub(crate) feed: Feed,
    pub(crate) report: FeedReport,
    /// The part of its status by which clusters are compared; see [`status::template::progress`].
    pub(crate) progress: Value,
    /// Whether its status is about an earlier generation.
    pub(crate) is_behind: bool,
    replicas: Option<u64>,
    ready: Option<u64>,
}

impl ObjectRow {
    fn new(entry: ManifestStatusView<'_>, description: &Value, content: &Content) -> Self {
        let counts = Counts::from_status(entry.observed_status());
        Self {
            feed: entry.feed(),
            report: status::parse_entry(entry, description, content),
            progress: status::template::progress(entry.observed_status()),
            is_behind: counts
                .observed_generation
                .is_some_and(|it| Some(it) < entry.generation()),
            replicas: unsigned(counts.total),
            ready: unsigned(counts.ready),
        }
    }

    /// Clusternet's agent does not report charts individually.
    fn for_chart(feed: Feed, is_deployed: bool) -> Self {
        Self {
            feed,
            report: FeedReport::without_numbers((!is_deployed).then_some("is not deployed")),
            progress: Value::Null,
            is_behind: false,
            replicas: None,
            ready: None,
        }
    }
}

/// The part of a row that clusters in the same state share.
#[derive(Debug, Hash)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(crate) struct DescriptionState {
    pub(crate) content: Shared<Content>,
    /// Sorted by name. Of two for one object, the later counts.
    objects: Vec<Shared<ObjectRow>>,
    pub(crate) is_helm: bool,
    /// Whether it has only the feeds of one of several directories.
    pub(crate) has_directory: bool,
    pub(crate) is_deleting: bool,
    pub(crate) is_paused: bool,
    pub(crate) is_success: bool,
    pub(crate) is_observed: bool,
    /// The Rollout's version that it was rendered from.
    pub(crate) version: Option<String>,
    /// `status.reason`.
    pub(crate) reason: Option<String>,
    pub(crate) notices: Notices,
    pub(crate) pre_pull: Option<pre_pull::Report>,
}

impl DescriptionState {
    /// Returns the report of the object with this feed's kind, API group, namespace and name.
    pub(crate) fn object(&self, feed: &Feed) -> Option<&ObjectRow> {
        fn identity(feed: &Feed) -> [&str; 3] {
            [
                &feed.kind,
                resource::split_api_version(&feed.api_version).0,
                &feed.namespace,
            ]
        }
        self.named(feed)
            .rfind(|it| identity(&it.feed) == identity(feed))
            .or_else(|| {
                self.named(feed).find(|it| {
                    it.feed.namespace.is_empty()
                        && (self.content.is_partial || self.content.find(feed).is_some())
                        && feed.is_reported_as(&it.feed)
                })
            })
    }

    /// Returns whether it may deliver a feed that it has no report of. A current report lists the objects of an unknown index.
    pub(crate) fn may_list(&self, feed: &Feed) -> bool {
        self.content.find(feed).is_some()
            || self.content.is_partial && (!self.is_observed || self.objects.is_empty())
    }

    /// Returns the report of an object that is [the same](Feed::is_same) as this feed's.
    pub(crate) fn same_object(&self, feed: &Feed) -> Option<&ObjectRow> {
        self.named(feed).find(|it| it.feed.is_same(feed))
    }

    fn named(&self, feed: &Feed) -> impl DoubleEndedIterator<Item = &ObjectRow> + use<'_> {
        named(&self.objects, |it| &it.feed, feed).iter().map(|it| &**it)
    }

    /// Returns the replicas that a feed must have, or `None` if the cluster may decide, as with an autoscaler.
    pub(crate) fn required_replicas(&self, feed: &Feed) -> Option<i64> {
        let object = self.content.object(feed).filter(|_| !self.is_deleting)?;
        let is_enforced = meta::annotation(object, annotations::IGNORE_FIELDS).is_none();
        object["spec"]["replicas"].as_i64().filter(|_| is_enforced)
    }
}

/// What summaries, Rollouts and moves need of a Description.
#[derive(Debug)]
pub struct DescriptionRow {
    pub namespace: Box<str>,
    pub name: Box<str>,
    pub(crate) state: Shared<DescriptionState>,
}

impl DescriptionRow {
    /// Derives a row that shares nothing.
    pub fn new(description: &Value) -> Self {
        Rows::default().description(description, None)
    }

    pub(super) fn derive(
        description: &Value,
        index: Option<&fleet_api::index::Index>,
        rows: &mut Rows,
    ) -> Self {
        let description = &*status::jobs::of_current_run(description);
        let (view, content) = (
            Description::view(description),
            Content::derive(description, index, rows),
        );
        let charts = view.spec().charts().iter();
        let charts = charts.map(|it| ObjectRow::for_chart(it.feed(), view.is_success()));
        let reported = view.status().manifest_statuses().iter();
        let reported = reported.map(|it| ObjectRow::new(it, description, &content));
        let mut objects = Vec::from_iter(charts.chain(reported).map(|it| rows.objects.intern(it)));
        objects.sort_by(|a, b| a.feed.name.cmp(&b.feed.name));
        let state = DescriptionState {
            content,
            objects,
            is_helm: view.is_helm(),
            has_directory: meta::annotation(description, fleet_api::annotations::DIRECTORY).is_some(),
            is_deleting: meta::is_deleting(description),
            is_paused: fleet_api::pause::in_effect(description).is_some(),
            is_success: view.is_success(),
            is_observed: view.is_observed(),
            version: meta::annotation(description, annotations::VERSION).map(str::to_owned),
            reason: view.status().reason().map(str::to_owned),
            notices: Notices::from_description(description),
            pre_pull: pre_pull::Report::from_description(description),
        };
        Self {
            namespace: meta::namespace(description).into(),
            name: meta::name(description).into(),
            state: rows.states.intern(state),
        }
    }

    /// Returns the grant that its payloads need.
    pub fn grant(&self) -> Option<&Grant> {
        self.state.content.grant.as_ref()
    }

    /// Returns whether it was derived without its index.
    pub fn is_partial(&self) -> bool {
        self.state.content.is_partial
    }

    pub fn payloads(&self) -> impl Iterator<Item = &Digest> {
        self.state.content.digests()
    }

    /// Returns whether it is not terminating and contains a feed, in any form.
    pub fn contains_feed(&self, feed: &Feed) -> bool {
        !self.state.is_deleting && self.state.content.find(feed).is_some()
    }

    /// Returns a feed's reported ready replicas.
    pub(crate) fn ready(&self, feed: &Feed) -> u64 {
        let report = self.state.same_object(feed).filter(|_| !self.state.is_deleting);
        report.and_then(|report| report.ready).unwrap_or(0)
    }

    /// Returns a feed's reported total replicas.
    pub(crate) fn running(&self, feed: &Feed) -> Option<u64> {
        self.state.same_object(feed)?.replicas
    }

    /// Returns a feed's replicas in the spec, or `None` if the Description is terminating.
    pub(crate) fn delivered_replicas(&self, feed: &Feed, path: &str) -> Option<u64> {
        self.spec_replicas(feed, path).filter(|_| !self.state.is_deleting)
    }

    /// Returns how many replicas of a feed the cluster may be running. With 2 in the spec and 5 reported, that is 5.
    /// For a terminating Description, the spec counts only if there is no report.
    pub(crate) fn max_running(&self, feed: &Feed, path: &str) -> u64 {
        let (reported, requested) = (self.running(feed), self.spec_replicas(feed, path));
        if self.state.is_deleting {
            reported.or(requested).unwrap_or(0)
        } else {
            reported.max(requested).unwrap_or(0)
        }
    }

    /// Returns a feed's replicas in the spec, even if the Description is terminating.
    pub(crate) fn spec_replicas(&self, feed: &Feed, path: &str) -> Option<u64> {
        replicas::count(self.state.content.object(feed)?, path)
    }
}
