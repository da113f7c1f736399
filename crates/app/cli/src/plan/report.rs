//! Formats a plan as text or as a machine-readable document.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use adoption::{Describe as _, Finding, Findings};
use application::plan::fields::Field;
use application::plan::live::{self, Access};
use application::plan::{
    ChangeKind, ClusterChange, Note, ObjectChange, Plan, PlannedReplicas, Replicas, SubscriptionPlan,
    Transition,
};
use distribution::Feed;
use machinery::resource::split_api_version;
use placement::ClusterKey;
use serde_json::{Value, json};

use crate::Error;
use crate::output::print_table;

/// The maximum number of clusters that a list names.
const MAX_NAMED_CLUSTERS: usize = 5;

/// Everything that would change.
pub(super) struct Report {
    plans: Vec<SubscriptionPlan>,
    /// Remarks that concern no single Subscription.
    notes: Vec<Note>,
    names: ClusterNames,
    /// Whether errors follow the report. What they concern may be missing from it.
    has_errors: bool,
    /// What [`Self::compare`] has remarked on each Subscription, with the clusters.
    remarks: BTreeMap<String, Vec<String>>,
}

impl From<Plan> for Report {
    fn from(plan: Plan) -> Self {
        Self {
            names: ClusterNames::new(plan.cluster_names.iter().map(String::as_str)),
            plans: plan.subscriptions,
            notes: plan.notes,
            has_errors: false,
            remarks: BTreeMap::new(),
        }
    }
}

/// The names that several clusters share. Those clusters are shown as `NAMESPACE/NAME`, and others by name.
#[derive(Default)]
struct ClusterNames(BTreeSet<String>);

impl ClusterNames {
    fn new<'a>(names: impl Iterator<Item = &'a str>) -> Self {
        let mut seen = BTreeSet::new();
        let shared = names.filter(|name| !seen.insert((*name).to_owned()));
        Self(shared.map(ToOwned::to_owned).collect())
    }

    fn name_of(&self, cluster: &ClusterKey) -> String {
        if cluster.name.is_empty() || self.0.contains(&cluster.name) {
            cluster.to_string()
        } else {
            cluster.name.clone()
        }
    }

    fn list(&self, clusters: &[&ClusterKey]) -> String {
        let mut named: Vec<String> = clusters.iter().map(|it| self.name_of(it)).collect();
        named.sort_unstable();
        named.truncate(MAX_NAMED_CLUSTERS);
        let more = clusters.len() - named.len();
        let named = named.join(", ");
        if more == 0 {
            named
        } else {
            format!("{named} and {more} more")
        }
    }
}

/// What precedes a Subscription's differences from its clusters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Heading {
    Clusters,
    /// Its name, if there is anything to report.
    Name,
}

/// The number of changes across all clusters.
#[derive(Debug, Default, PartialEq, Eq)]
struct Totals {
    clusters: usize,
    gained: usize,
    lost: usize,
    added: usize,
    changed: usize,
    removed: usize,
    has_ranges: bool,
}

impl Totals {
    fn sentence(&self) -> String {
        let mut moves = Vec::new();
        for (count, word) in [(self.gained, "gained"), (self.lost, "lost")] {
            if count > 0 {
                moves.push(format!("{count} {word}"));
            }
        }
        let moves = if moves.is_empty() {
            String::new()
        } else {
            format!(" ({})", moves.join(", "))
        };
        let note = if self.has_ranges {
            "; replicas depend on free capacity"
        } else {
            ""
        };
        format!(
            "{} cluster(s) would change{moves}; objects: {} added, {} changed, {} removed{note}.",
            self.clusters, self.added, self.changed, self.removed
        )
    }
}

impl Report {
    pub(super) fn with_errors(self, has_errors: bool) -> Self {
        Self { has_errors, ..self }
    }

    fn changed(&self) -> impl Iterator<Item = &ClusterChange> {
        let all = self.plans.iter().flat_map(|plan| &plan.clusters);
        all.filter(|cluster| cluster.has_changes())
    }

    /// Whether anything would change anywhere.
    pub(super) fn differs(&self) -> bool {
        self.changed().next().is_some() || self.blocks()
    }

    /// Whether a cluster would stop getting updates.
    fn blocks(&self) -> bool {
        let mut notes = self.plans.iter().flat_map(|it| &it.notes);
        notes.any(|it| matches!(it, Note::Blocked { is_new: true, .. }))
    }

    /// Returns each reason that keeps an application from some of its clusters, with its name.
    pub(super) fn holds(&self) -> Vec<(&str, Finding)> {
        let mut holds = Vec::new();
        for plan in &self.plans {
            for note in &plan.notes {
                if let Note::Blocked { reason, count, .. } = note {
                    holds.push((
                        &*plan.name,
                        reason
                            .as_str()
                            .within(format!("not updated in {count} cluster(s)"))
                            .within(&plan.name),
                    ));
                }
            }
        }
        holds
    }

    /// Returns the remarks and the other notes on each application.
    pub(super) fn warnings(&self) -> Findings {
        let mut all = Findings::default();
        for plan in &self.plans {
            let notes = plan
                .notes
                .iter()
                .filter(|it| !matches!(it, Note::Blocked { .. }))
                .map(Note::to_string);
            let remarks = self.remarks.get(&plan.name).into_iter().flatten().cloned();
            all.add(Findings::from_iter(remarks.chain(notes)).within(&plan.name));
        }
        all
    }

    /// Returns the names of the Subscriptions that would change an object.
    pub(super) fn changing(&self) -> BTreeSet<&str> {
        let plans = self
            .plans
            .iter()
            .filter(|it| it.clusters.iter().any(ClusterChange::has_changes));
        plans.map(|it| &*it.name).collect()
    }

    fn totals(&self) -> Totals {
        let mut totals = Totals::default();
        let mut clusters = BTreeSet::new();
        for cluster in self.changed() {
            clusters.insert(&cluster.cluster);
            match cluster.transition {
                Transition::Gained => totals.gained += 1,
                Transition::Lost => totals.lost += 1,
                Transition::Kept => {}
            }
            // Count the objects in which only the replicas change.
            let mut scaled = cluster.replicas.iter().filter(|it| it.has_changes()).count();
            for change in &cluster.objects {
                match &change.kind {
                    ChangeKind::Added => totals.added += 1,
                    ChangeKind::Removed | ChangeKind::RemovedAfter(_) => totals.removed += 1,
                    ChangeKind::Changed(_)
                    | ChangeKind::Moved(_)
                    | ChangeKind::Released
                    | ChangeKind::Stays(_) => totals.changed += 1,
                }
                let replicas = cluster.replicas.iter().filter(|it| it.has_changes());
                scaled -= replicas.filter(|it| it.feed.is_same(&change.object)).count();
            }
            totals.changed += scaled;
            totals.has_ranges |= cluster
                .replicas
                .iter()
                .any(|it| matches!(it.planned, PlannedReplicas::Between(..)));
        }
        totals.clusters = clusters.len();
        totals
    }

    /// Returns a one-line summary.
    pub(super) fn conclusion(&self) -> String {
        let totals = self.totals();
        let changes = if totals.clusters > 0 {
            totals.sentence()
        } else if !self.holds().is_empty() {
            "No object would change now, but some clusters would not be updated.".to_owned()
        } else if self.has_errors {
            "No change was found.".to_owned()
        } else {
            "Nothing would change.".to_owned()
        };
        if self.has_errors {
            format!("{changes} This preview has errors, and may be incomplete.")
        } else {
            changes
        }
    }

    /// Returns the machine-readable form.
    pub(super) fn document(&self) -> Value {
        let subscriptions: Vec<Value> = self.plans.iter().map(plan_to_value).collect();
        let totals = self.totals();
        json!({
            "subscriptions": subscriptions, "notes": sentences(&self.notes), "conclusion": self.conclusion(),
            "changes": self.differs(),
            "summary": {
                "clusters": totals.clusters, "gained": totals.gained, "lost": totals.lost,
                "added": totals.added, "changed": totals.changed, "removed": totals.removed,
            },
        })
    }

    /// Prints the plan as text.
    ///
    /// # Errors
    /// Returns [`Error::Output`] if writing fails.
    pub(super) fn print(&self, out: &mut (dyn Write + Send)) -> Result<(), Error> {
        for plan in &self.plans {
            self.print_plan(plan, out)?;
            writeln!(out)?;
        }
        for note in sentences(&self.notes) {
            writeln!(out, "{note}")?;
        }
        Ok(writeln!(out, "{}", self.conclusion())?)
    }

    /// Leaves only what differs from what the clusters already have.
    pub(super) async fn compare(mut self, members: &BTreeMap<String, Vec<Access>>) -> Self {
        for plan in &mut self.plans {
            let (remarks, mut remarked) = (
                live::compare(&mut plan.clusters, members).await,
                BTreeMap::<_, Vec<_>>::new(),
            );
            for (change, remarks) in plan.clusters.iter_mut().zip(remarks) {
                // Gaining a cluster changes nothing there by itself.
                change.transition = Transition::Kept;
                for remark in remarks {
                    remarked.entry(remark).or_default().push(&change.cluster);
                }
            }
            let lines = remarked.iter().map(|(it, clusters)| {
                format!("{} ({})", fleet_client::sanitize(it), self.names.list(clusters))
            });
            self.remarks.insert(plan.name.clone(), lines.collect());
        }
        self
    }

    /// Prints the result of [`Self::compare`] as text, without the conclusion.
    ///
    /// # Errors
    /// Returns [`Error::Output`] if writing fails.
    pub(super) fn print_compared(&self, heading: Heading, out: &mut (dyn Write + Send)) -> Result<(), Error> {
        for plan in &self.plans {
            let remarks = self.remarks.get(&plan.name).map_or(&[][..], Vec::as_slice);
            if heading == Heading::Clusters {
                let all = Vec::from_iter(plan.clusters.iter().map(|it| &it.cluster));
                let heading = format!("Delivered to {} cluster(s): {}", all.len(), self.names.list(&all));
                writeln!(out, "{}", heading.trim_end_matches(": "))?;
            } else if !remarks.is_empty()
                || !plan.notes.is_empty()
                || plan.clusters.iter().any(|it| !it.objects.is_empty())
            {
                writeln!(out, "\nApplication {}", plan.name)?;
            }
            remarks.iter().try_for_each(|it| writeln!(out, "  {it}."))?;
            self.print_changes(plan, out)?;
        }
        Ok(writeln!(out)?)
    }

    /// Prints the conclusion, and the text in a code block, where no name or value is read as Markdown.
    ///
    /// # Errors
    /// Returns [`Error::Output`] if writing fails.
    pub(super) fn print_markdown(&self, out: &mut (dyn Write + Send)) -> Result<(), Error> {
        let mut text = Vec::new();
        self.print(&mut text)?;
        let (text, conclusion) = (String::from_utf8_lossy(&text), self.conclusion());
        let details = text.trim_end().trim_end_matches(&conclusion).trim_end();
        writeln!(out, "**{conclusion}**")?;
        if details.is_empty() {
            return Ok(());
        }
        let longest = details.split(|it| it != '`').map(str::len).max().unwrap_or(0);
        let fence = "`".repeat(longest.max(2) + 1);
        writeln!(out, "\n{fence}diff")?;
        for line in details.lines() {
            // A sign in the first column colors the line.
            let unindented = line
                .strip_prefix("  ")
                .filter(|it| it.starts_with(['+', '-', '~', '>', ' ']));
            writeln!(out, "{}", unindented.unwrap_or(line))?;
        }
        Ok(writeln!(out, "{fence}")?)
    }

    fn print_plan(&self, plan: &SubscriptionPlan, out: &mut (dyn Write + Send)) -> Result<(), Error> {
        let clusters_with = |transition: Transition| -> Vec<&ClusterKey> {
            let clusters = plan
                .clusters
                .iter()
                .filter(|cluster| cluster.transition == transition);
            clusters.map(|cluster| &cluster.cluster).collect()
        };
        let (gained, kept, lost) = (
            clusters_with(Transition::Gained),
            clusters_with(Transition::Kept),
            clusters_with(Transition::Lost),
        );
        writeln!(
            out,
            "Subscription {}/{}, {}: {} cluster(s) now, {} after",
            plan.namespace,
            plan.name,
            plan.strategy,
            kept.len() + lost.len(),
            kept.len() + gained.len()
        )?;
        for (word, clusters) in [("gained", &gained), ("lost", &lost)] {
            if !clusters.is_empty() {
                writeln!(out, "  {word}: {}", self.names.list(clusters))?;
            }
        }
        self.print_changes(plan, out)
    }

    fn print_changes(&self, plan: &SubscriptionPlan, out: &mut (dyn Write + Send)) -> Result<(), Error> {
        for note in sentences(&plan.notes) {
            writeln!(out, "  {note}")?;
        }
        self.print_replicas(plan, out)?;
        for (cluster, clusters) in group_clusters(plan, |cluster| {
            (!cluster.objects.is_empty()).then(|| changes_to_value(&cluster.objects).to_string())
        }) {
            writeln!(
                out,
                "\nIn {} cluster(s) ({}):",
                clusters.len(),
                self.names.list(&clusters)
            )?;
            for change in &cluster.objects {
                print_object(change, &title(&change.object, &cluster.objects), out)?;
            }
        }
        Ok(())
    }

    /// Prints the replica changes. Clusters with the same current and planned count share a line.
    fn print_replicas(&self, plan: &SubscriptionPlan, out: &mut (dyn Write + Send)) -> Result<(), Error> {
        let mut lines: BTreeMap<[String; 3], Vec<&ClusterKey>> = BTreeMap::new();
        for cluster in &plan.clusters {
            for replicas in cluster.replicas.iter().filter(|it| it.has_changes()) {
                let line = [
                    replicas.feed.to_string(),
                    format_count(replicas.current),
                    format_planned(replicas),
                ];
                lines.entry(line).or_default().push(&cluster.cluster);
            }
        }
        if lines.is_empty() {
            return Ok(());
        }
        writeln!(out)?;
        let header = ["REPLICAS OF", "NOW", "AFTER", "CLUSTERS"].map(ToOwned::to_owned);
        let cells: Vec<Vec<String>> = lines
            .into_iter()
            .map(|(line, clusters)| [&line[..], &[self.names.list(&clusters)]].concat())
            .collect();
        print_table(out, &header, &cells)
    }
}

/// Formats the notes, with the flags that they call for.
fn sentences(notes: &[Note]) -> Vec<String> {
    let sentence = |note: &Note| match note {
        Note::UnknownProfile { .. } => format!(
            "{}; pass --scheduler-config.",
            note.to_string().trim_end_matches('.')
        ),
        Note::NewApplication => {
            "To preview a new application, add --subscription NAME --to SELECTOR.".to_owned()
        }
        Note::Blocked { .. } | Note::Remark(_) => note.to_string(),
    };
    notes.iter().map(sentence).collect()
}

/// Groups the clusters by `key`, in order of first appearance.
fn group_clusters(
    plan: &SubscriptionPlan,
    key: impl Fn(&ClusterChange) -> Option<String>,
) -> Vec<(&ClusterChange, Vec<&ClusterKey>)> {
    let mut indexes: BTreeMap<String, usize> = BTreeMap::new();
    let mut groups: Vec<(&ClusterChange, Vec<&ClusterKey>)> = Vec::new();
    for cluster in &plan.clusters {
        let Some(key) = key(cluster) else { continue };
        let index = *indexes.entry(key).or_insert(groups.len());
        if index == groups.len() {
            groups.push((cluster, Vec::new()));
        }
        groups[index].1.push(&cluster.cluster);
    }
    groups
}

/// Names an object, with its API group if a kind of the same name in another group changes too.
fn title(object: &Feed, all: &[ObjectChange]) -> String {
    let group = |it: &Feed| split_api_version(&it.api_version).0.to_owned();
    let mut qualified = object.clone();
    if !group(object).is_empty()
        && all
            .iter()
            .any(|it| it.object.kind == object.kind && group(&it.object) != group(object))
    {
        qualified.kind = format!("{}.{}", object.kind, group(object));
    }
    qualified.to_string()
}

fn print_object(change: &ObjectChange, title: &str, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    let (sign, fields) = match &change.kind {
        ChangeKind::Added => ('+', &[] as &[Field]),
        ChangeKind::Removed => ('-', &[] as &[Field]),
        ChangeKind::RemovedAfter(receivers) => {
            return Ok(writeln!(out, "  - {title}, after {}", receivers.join(", "))?);
        }
        ChangeKind::Moved(owner) => return Ok(writeln!(out, "  > {title} moves to {owner}")?),
        ChangeKind::Released => {
            return Ok(writeln!(
                out,
                "  > {title} stays, unmanaged, because it is marked against deletion"
            )?);
        }
        ChangeKind::Stays(content) => {
            return Ok(writeln!(out, "  > {title} stays while it holds {content}")?);
        }
        ChangeKind::Changed(fields) => ('~', fields.as_slice()),
    };
    writeln!(out, "  {sign} {title}")?;
    for field in fields {
        writeln!(out, "      {}", field.to_line())?;
    }
    Ok(())
}

fn format_count(count: Option<i64>) -> String {
    count.map_or_else(|| "-".to_owned(), |count| count.to_string())
}

fn format_planned(replicas: &Replicas) -> String {
    match replicas.planned {
        PlannedReplicas::Known(count) => format_count(count),
        PlannedReplicas::Between(min, max) => format!("{min} to {max}"),
    }
}

fn plan_to_value(plan: &SubscriptionPlan) -> Value {
    let clusters: Vec<Value> = plan
        .clusters
        .iter()
        .map(|cluster| {
            let replicas: Vec<Value> = cluster
                .replicas
                .iter()
                .map(|replicas| {
                    let (min, max) = match replicas.planned {
                        PlannedReplicas::Known(count) => (count, count),
                        PlannedReplicas::Between(min, max) => (Some(min), Some(max)),
                    };
                    json!({"feed": replicas.feed.to_value(), "now": replicas.current, "least": min, "most": max})
                })
                .collect();
            json!({
                "namespace": cluster.cluster.namespace, "name": cluster.cluster.name, "course": cluster.transition.as_str(),
                "changes": cluster.has_changes(), "replicas": replicas, "objects": changes_to_value(&cluster.objects),
            })
        })
        .collect();
    json!({
        "namespace": plan.namespace, "name": plan.name, "strategy": plan.strategy,
        "notes": sentences(&plan.notes), "clusters": clusters,
    })
}

fn changes_to_value(changes: &[ObjectChange]) -> Value {
    let object = |change: &ObjectChange| {
        let mut value = change.object.to_value();
        match &change.kind {
            ChangeKind::Added => value["change"] = json!("added"),
            ChangeKind::Removed => value["change"] = json!("removed"),
            ChangeKind::RemovedAfter(receivers) => {
                value["change"] = json!("removed");
                value["after"] = json!(receivers);
            }
            ChangeKind::Moved(owner) => {
                value["change"] = json!("moved");
                value["to"] = json!(owner);
            }
            ChangeKind::Released => value["change"] = json!("stays"),
            ChangeKind::Stays(content) => {
                value["change"] = json!("stays");
                value["holds"] = content.to_value();
            }
            ChangeKind::Changed(fields) => {
                value["change"] = json!("changed");
                value["fields"] = fields.iter().map(Field::to_value).collect();
            }
        }
        value
    };
    changes.iter().map(object).collect()
}

#[cfg(test)]
mod tests {
    use application::plan::fields::Change;

    use super::*;

    fn feed(name: &str) -> Feed {
        Feed {
            kind: "Deployment".into(),
            api_version: "apps/v1".into(),
            namespace: "web".into(),
            name: name.into(),
        }
    }

    fn changed(new: i64) -> ObjectChange {
        ObjectChange {
            object: feed("nginx"),
            kind: ChangeKind::Changed(vec![Field {
                path: "spec.x".into(),
                change: Change::Shown(Some(json!(1)), Some(json!(new))),
            }]),
        }
    }

    fn report(clusters: Vec<ClusterChange>) -> Report {
        let plan = SubscriptionPlan {
            namespace: "default".into(),
            name: "app".into(),
            strategy: "replicated",
            notes: Vec::new(),
            clusters,
        };
        Report {
            plans: vec![plan],
            notes: Vec::new(),
            names: ClusterNames::default(),
            has_errors: false,
            remarks: BTreeMap::new(),
        }
    }

    fn cluster_change(name: &str, transition: Transition, objects: Vec<ObjectChange>) -> ClusterChange {
        ClusterChange {
            added: Vec::new(),
            cluster: ClusterKey::new("ns", name),
            transition,
            replicas: Vec::new(),
            objects,
            charts: Vec::new(),
            lost_data: Vec::new(),
        }
    }

    fn printed(report: &Report) -> String {
        let mut out = Vec::new();
        report.print(&mut out).unwrap();
        String::from_utf8(out).expect("UTF-8")
    }

    #[test]
    fn groups_clusters_with_the_same_changes() {
        let mut clusters: Vec<ClusterChange> = (1..=7)
            .map(|n| cluster_change(&format!("c{n}"), Transition::Kept, vec![changed(2)]))
            .collect();
        clusters.push(cluster_change("d", Transition::Kept, vec![changed(3)]));
        clusters.push(cluster_change("e", Transition::Kept, Vec::new()));
        let kind = ChangeKind::Removed;
        let object = feed("nginx");
        clusters.push(cluster_change(
            "f",
            Transition::Lost,
            vec![ObjectChange { object, kind }],
        ));
        assert_eq!(
            printed(&report(clusters)),
            "Subscription default/app, replicated: 10 cluster(s) now, 9 after\n  lost: f\n\
             \nIn 7 cluster(s) (c1, c2, c3, c4, c5 and 2 more):\n  ~ Deployment web/nginx\n      spec.x: 1 -> 2\n\
             \nIn 1 cluster(s) (d):\n  ~ Deployment web/nginx\n      spec.x: 1 -> 3\n\
             \nIn 1 cluster(s) (f):\n  - Deployment web/nginx\n\
             \n9 cluster(s) would change (1 lost); objects: 0 added, 8 changed, 1 removed.\n"
        );
    }

    #[test]
    fn replica_changes_count_and_may_be_ranges() {
        let replicas = |current, planned| Replicas {
            feed: feed("nginx"),
            current,
            planned,
        };
        let with = |name: &str, objects: Vec<ObjectChange>, current, planned| ClusterChange {
            replicas: vec![replicas(current, planned)],
            ..cluster_change(name, Transition::Kept, objects)
        };
        let clusters = vec![
            with("a", vec![changed(2)], Some(1), PlannedReplicas::Known(Some(2))),
            with("b", Vec::new(), Some(1), PlannedReplicas::Known(Some(2))),
            with("c", Vec::new(), Some(2), PlannedReplicas::Known(Some(2))),
            with("d", Vec::new(), None, PlannedReplicas::Between(0, 3)),
        ];
        let report = report(clusters);
        assert_eq!(
            printed(&report),
            "Subscription default/app, replicated: 4 cluster(s) now, 4 after\n\
             \nREPLICAS OF            NOW   AFTER    CLUSTERS\n\
             Deployment web/nginx   -     0 to 3   d\n\
             Deployment web/nginx   1     2        a, b\n\
             \nIn 1 cluster(s) (a):\n  ~ Deployment web/nginx\n      spec.x: 1 -> 2\n\
             \n3 cluster(s) would change; objects: 0 added, 3 changed, 0 removed; replicas depend on free capacity.\n"
        );
        let document = report.document();
        let clusters = &document["subscriptions"][0]["clusters"];
        assert_eq!(clusters[3]["replicas"][0]["most"], 3);
        assert_eq!(clusters[2]["changes"], false);
        assert_eq!(
            clusters[0]["objects"][0]["fields"],
            json!([{"path": "spec.x", "old": 1, "new": 2}])
        );
        assert_eq!(document["summary"]["changed"], 3);
    }

    #[test]
    fn no_value_can_end_the_code_block_of_markdown() {
        let object = ObjectChange {
            object: feed("```"),
            kind: ChangeKind::Added,
        };
        let mut out = Vec::new();
        report(vec![cluster_change("a", Transition::Kept, vec![object])])
            .print_markdown(&mut out)
            .unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "**1 cluster(s) would change; objects: 1 added, 0 changed, 0 removed.**\n\n````diff\n\
             Subscription default/app, replicated: 1 cluster(s) now, 1 after\n\nIn 1 cluster(s) (a):\n+ Deployment web/```\n````\n"
        );
    }

    #[test]
    fn names_the_groups_of_equal_kinds() {
        let change = |api_version: &str, kind| ObjectChange {
            object: Feed {
                api_version: api_version.into(),
                ..feed("a")
            },
            kind,
        };
        let changes = vec![
            change("apps/v1", ChangeKind::Removed),
            change("x.io/v1", ChangeKind::Added),
        ];
        let text = printed(&report(vec![cluster_change("a", Transition::Kept, changes)]));
        assert!(
            text.contains("  - Deployment.apps web/a\n  + Deployment.x.io web/a\n"),
            "{text}"
        );
    }

    #[test]
    fn every_form_of_a_preview_with_errors_says_so() {
        for transition in [Transition::Kept, Transition::Gained] {
            let report = report(vec![cluster_change("a", transition, Vec::new())]).with_errors(true);
            let mut markdown = Vec::new();
            report.print_markdown(&mut markdown).unwrap();
            let markdown = String::from_utf8(markdown).unwrap();
            for text in [printed(&report), markdown, report.document().to_string()] {
                assert!(text.contains("has errors, and may be incomplete"), "{text}");
                assert!(!text.contains("Nothing would change"), "{text}");
            }
        }
    }

    #[test]
    fn a_held_cluster_is_no_all_clear() {
        for is_new in [false, true] {
            let mut report = report(vec![cluster_change("a", Transition::Kept, Vec::new())]);
            report.plans[0].notes.push(Note::Blocked {
                reason: "its agent is too old".to_owned(),
                count: 1,
                is_new,
            });
            assert!(
                report
                    .conclusion()
                    .ends_with("some clusters would not be updated.")
            );
            assert_eq!(
                Vec::from_iter(report.holds().iter().map(|it| it.1.to_string())),
                ["app: not updated in 1 cluster(s): its agent is too old"]
            );
            assert_eq!(report.differs(), is_new);
        }
    }

    #[test]
    fn qualifies_ambiguous_cluster_names() {
        let names = ClusterNames::new(["a", "b", "a"].into_iter());
        let name_of = |name: &str| names.name_of(&ClusterKey::new("ns", name));
        assert_eq!((name_of("a"), name_of("b")), ("ns/a".to_owned(), "b".to_owned()));
        let report = report(vec![cluster_change("a", Transition::Kept, Vec::new())]);
        assert!(!report.differs());
        assert!(printed(&report).ends_with("\n\nNothing would change.\n"));
    }
}
