//! An application's objects in one cluster, down to their pods, and how they differ from what is delivered.

use std::sync::Arc;

use application::history::ObjectChange;
use fleet_api::resolver::Resolver;
use fleet_status::overview::workload_resource;
use serde_json::Value;

use super::href::{self, Object};
use super::matrix::{self, Group};
use super::{Location, ROWS, search};
use crate::source::{Node, Source};
use crate::view::{Block, Cell, Health, Section, Status, link};
use crate::{diff, drift};

const MAX_TABS: usize = 8;
/// The most dependents that are shown under one object, the worst first.
const MAX_CHILDREN: usize = 20;

/// Shows the cluster that the URL names, or else the first of the worst group.
pub(super) async fn section(
    source: &Arc<Source>,
    subscription: &Value,
    groups: &[Group<'_>],
    unavailable: Health,
    location: &Location,
) -> Section {
    let all = Vec::from_iter(
        groups
            .iter()
            .flat_map(|group| group.clusters.iter().map(move |it| (*it, group))),
    );
    let named = all
        .iter()
        .find(|it| it.0.search_name() == location.get("cluster"));
    let Some(&(cluster, group)) = named.or(all.first()) else {
        return Section::default();
    };
    let name = cluster.search_name();
    let tab = |it| (link(it, location.with("cluster", it) + "#objects"), it == name);
    let mut blocks = vec![Block::Tabs(
        "Cluster",
        all.iter()
            .take(MAX_TABS)
            .map(|it| tab(it.0.search_name()))
            .collect(),
    )];
    blocks.extend(
        (all.len() > MAX_TABS).then(|| Block::text("For another cluster, use the filter of Readiness.")),
    );

    let mut feeds = Vec::from_iter(
        Resolver::new(subscription)
            .objects()
            .into_iter()
            .zip(group.states.iter())
            .filter(|it| !it.1.is_absent),
    );
    feeds.sort_by_key(|(_, it)| (it.cause.is_none(), it.replicas.is_none()));
    let (shown, pager) = location.paginate("feeds", &feeds, ROWS);
    let wanted = Vec::from_iter(shown.iter().map(|it| it.0.clone()));
    let nodes = source.tree(subscription, cluster.object, wanted).await;
    blocks.extend(super::blocks("its objects", nodes, |nodes| {
        if let Some(Err(error)) = nodes.first().map(|it| &it.live)
            && nodes
                .iter()
                .all(|it| it.live.as_ref().is_err_and(|it| it.code != 404))
        {
            return vec![Block::failure("its objects", error)];
        }
        let mut tree = Tree {
            subscription,
            cluster: name,
            kinds: matrix::kinds(&Resolver::new(subscription).objects()),
            rows: Vec::new(),
            changes: Vec::new(),
        };
        for (feed, state) in shown {
            if let Some(node) = nodes.iter().find(|it| it.feed == *feed) {
                tree.add(node, 0, Some(matrix::status(state, unavailable)));
            }
        }
        tree.into_blocks()
    }));
    Section::new("Objects", blocks.into_iter().chain(pager)).subtitled(format!("in {name}"))
}

struct Tree<'a> {
    subscription: &'a Value,
    cluster: &'a str,
    kinds: find::Kinds,
    rows: Vec<[Cell; 4]>,
    changes: Vec<ObjectChange>,
}

impl Tree<'_> {
    fn add(&mut self, node: &Node, depth: u8, status: Option<Status>) {
        let (feed, object) = (&node.feed, Object::of_feed(self.cluster, &node.feed));
        let exists = node.live.as_ref().is_ok_and(Value::is_object);
        let name = link(&feed.name, if exists { object.href() } else { String::new() });
        let logs = (exists && workload_resource(feed).is_some())
            .then(|| link("Logs", href::logs(self.subscription, Some(object))));
        let comparison = self
            .compare(node)
            .or_else(|| (depth == 0).then(|| Health::Neutral.status("Not compared")));
        let [status, comparison] = [status, comparison].map(|it| it.map_or("".into(), Cell::from));
        self.rows.push([
            Cell::Branch(
                depth,
                self.kinds.name(&feed.kind, find::group_of(&feed.api_version)),
                name,
            ),
            status,
            comparison,
            logs.map_or("".into(), Cell::from),
        ]);

        let children = node.children.iter().flatten();
        let mut children =
            Vec::from_iter(children.map(|it| (it, it.live.as_ref().ok().and_then(search::status))));
        children.sort_by_key(|it| it.1.as_ref().map(|it| it.health).unwrap_or_default());
        let note = match &node.children {
            Err(error) => Some(error.message.clone()),
            Ok(all) => (all.len() > MAX_CHILDREN).then(|| format!("and {} more", all.len() - MAX_CHILDREN)),
        };
        for (child, status) in children.into_iter().take(MAX_CHILDREN) {
            self.add(child, depth + 1, status);
        }
        self.rows.extend(note.map(|it| {
            [
                Cell::Branch(depth + 1, it, link("", String::new())),
                "".into(),
                "".into(),
                "".into(),
            ]
        }));
    }

    fn compare(&mut self, node: &Node) -> Option<Status> {
        Some(match &node.live {
            Err(error) if error.code == 404 => Health::Warning.status("Missing"),
            Err(error) if error.code == 403 => Health::Neutral.status("No access"),
            Err(error) => Health::Warning.status("Unknown").note(&error.message),
            Ok(live) => match drift::compare(node.delivered.as_ref()?, live) {
                None => match &drift::manual_editors(live)[..] {
                    [] => Health::Ok.status("As delivered"),
                    editors => Health::Neutral
                        .status("Delivered fields match")
                        .note(format!("also edited by {}", editors.join(", "))),
                },
                Some(change) => {
                    self.changes.push(change);
                    Health::Warning.status("Differs")
                }
            },
        })
    }

    fn into_blocks(self) -> Vec<Block> {
        let mut blocks =
            vec![Block::table(["Object", "Status", "Live state", "Logs"], self.rows).without_empty_columns()];
        if !self.changes.is_empty() {
            blocks.push(Block::text(
                "What is delivered (-), and what the cluster has (+):",
            ));
            blocks.extend(diff::blocks(&self.changes));
        }
        blocks
    }
}
