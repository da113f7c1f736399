//! `--changed-since`, `--changed-before` and `--diff`.

use std::collections::BTreeSet;
use std::io::Write;

use api::annotations::{APPLIED_HASH, KUBECTL_LAST_APPLIED, LAST_APPLIED};
use machinery::meta;
use serde_json::{Value, json};

use super::print::Printer;
use super::{FindOptions, PAGE_SIZE, Search, continue_token, sort, take_items, unsupported};
use fleet_client::sanitize;
use crate::plan::fields::{self, Field};
use crate::{Error, Format, Hub};

/// The maximum number of fields in the FIELDS column, unless the table is wide.
const MAX_FIELDS: usize = 3;
const HIDDEN: &str = "(not stored)";
const LATE_WARNING: &str = "some changes were noticed late, as after an outage: each happened within the interval shown, and \
    may combine several";

/// Which changes are listed.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// The start of the period: an age or a time.
    pub since: Option<String>,
    /// The end of the period.
    pub before: Option<String>,
    /// Whether old and new values are shown.
    pub diff: bool,
    /// Whether status changes are included.
    pub with_status: bool,
}

struct Change {
    /// The item that the server sent. For a table, its objects are removed.
    item: Value,
    /// Cluster, namespace, kind and name.
    key: [String; 4],
    uid: String,
    api_version: String,
    /// `None` unless there is both an old and a new object.
    fields: Option<Vec<Field>>,
}

/// Annotations that record what was last applied repeat the other changes, so they show only if nothing else changed.
fn changed_fields(old: &mut Value, new: &mut Value) -> Vec<Field> {
    let all = fields::diff(old, new);
    for object in [&mut *old, &mut *new] {
        meta::ensure_annotations(object)
            .retain(|key, _| ![APPLIED_HASH, LAST_APPLIED, KUBECTL_LAST_APPLIED].contains(&key.as_str()));
    }
    Some(fields::diff(old, new))
        .filter(|rest| !rest.is_empty())
        .unwrap_or(all)
}

impl Change {
    fn new(mut item: Value, with_status: bool, keeps_objects: bool) -> Self {
        let [mut old, mut new] = ["oldObject", "object"].map(|key| match item.get_mut(key) {
            Some(object) if keeps_objects => object.clone(),
            object => object.map(Value::take).unwrap_or_default(),
        });
        for object in [&mut old, &mut new] {
            query::remove_noise(object, with_status);
        }
        let fields = old.is_object().then(|| changed_fields(&mut old, &mut new));
        let cluster = item["cluster"].as_str().unwrap_or_default();
        Self {
            key: [cluster, meta::namespace(&new), meta::kind(&new), meta::name(&new)].map(str::to_owned),
            uid: meta::uid(&new).to_owned(),
            api_version: meta::api_version(&new).to_owned(),
            fields,
            item,
        }
    }

    fn text(&self, key: &str) -> String {
        self.item[key].as_str().unwrap_or_default().to_owned()
    }

    /// Returns the time of the change, or an ISO 8601 interval if it was noticed late.
    fn time(&self) -> String {
        match self.item["notBefore"].as_str() {
            Some(start) => format!("{start}/{}", self.text("time")),
            None if self.item["late"] == true => format!("../{}", self.text("time")),
            None => self.text("time"),
        }
    }

    fn name(&self) -> String {
        let [cluster, namespace, kind, name] = &self.key;
        format!("{cluster}/{namespace}/{}/{name}", kind.to_lowercase())
    }

    fn cells(&self, more: impl IntoIterator<Item = String>) -> Vec<String> {
        let cells = [self.time()].into_iter().chain(self.key.clone());
        cells.chain([self.text("action")]).chain(more).collect()
    }

    fn paths(&self, limit: usize) -> String {
        let Some(fields) = &self.fields else {
            return String::new();
        };
        let mut paths = Vec::from_iter(fields.iter().take(limit).map(|field| field.path.clone()));
        paths.extend((fields.len() > limit).then(|| format!("+{} more", fields.len() - limit)));
        paths.extend(fields.is_empty().then(|| HIDDEN.to_owned()));
        paths.join(",")
    }

    /// Returns a row for each field, with its old and new value.
    fn field_rows(&self) -> Vec<Vec<String>> {
        let Some(fields) = self.fields.as_ref().filter(|fields| !fields.is_empty()) else {
            return vec![self.cells([self.paths(0), String::new(), String::new()])];
        };
        let text = |value: &Option<Value>| match value {
            Some(Value::String(text)) => text.clone(),
            value => value.as_ref().map(Value::to_string).unwrap_or_default(),
        };
        let row = |field: &Field| match &field.change {
            fields::Change::Shown(old, new) => [field.path.clone(), text(old), text(new)],
            fields::Change::Hidden(action) => [field.path.clone(), String::new(), format!("({action})")],
        };
        fields.iter().map(|field| self.cells(row(field))).collect()
    }
}

pub(super) async fn history(
    search: &mut Search<'_>,
    options: &FindOptions,
    filter: &History,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let mut printer = Printer::new(options);
    let mut changes = read(search, filter, !printer.is_table(), options.max_changes).await?;
    // The limit keeps the newest.
    changes.reverse();
    sort::limit(search, options, &mut changes);
    changes.reverse();
    if changes.iter().any(|change| change.item["late"] == true) {
        search.hub.warn(LATE_WARNING);
    }
    if changes.is_empty() && printer.report_empty("No changes found.")? {
        return Ok(());
    }
    print(&mut printer, changes, filter.diff, out)
}

/// Returns the changes that match, newest first, each with a line for each changed field.
///
/// # Errors
/// Returns an [`Error`] if the search fails.
pub async fn recent_changes(hub: &Hub, options: &FindOptions, filter: &History) -> Result<Vec<Value>, Error> {
    let changes = read(&mut Search::new(hub, options), filter, false, options.max_changes).await?;
    if changes.iter().any(|change| change.item["late"] == true) {
        hub.warn(LATE_WARNING);
    }
    let summary = |change: Change| {
        let [cluster, namespace, kind, name] = &change.key;
        let lines = change
            .fields
            .as_ref()
            .map(|it| Vec::from_iter(it.iter().map(Field::to_line)));
        json!({
            "time": change.item["time"], "interval": change.time(), "action": change.item["action"], "fields": lines,
            "cluster": cluster, "apiVersion": change.api_version, "kind": kind, "namespace": namespace, "name": name,
        })
    };
    Ok(changes.into_iter().rev().map(summary).collect())
}

async fn read(
    search: &mut Search<'_>,
    filter: &History,
    keeps_objects: bool,
    max_changes: Option<usize>,
) -> Result<Vec<Change>, Error> {
    let mut parameters = vec![("limit", PAGE_SIZE)];
    parameters.extend(filter.since.as_deref().map(|since| ("changedSince", since)));
    parameters.extend(filter.before.as_deref().map(|before| ("changedBefore", before)));
    parameters.extend(filter.with_status.then_some(("statusChanges", "true")));
    let (mut changes, mut token, mut seen) = (Vec::new(), String::new(), BTreeSet::new());
    loop {
        let mut page = match search
            .get(&[&parameters[..], &[("continue", &token)]].concat())
            .await
        {
            Err(Error::Usage(text)) => {
                let text = text.replace("changedSince", "--changed-since");
                return Err(Error::Usage(text.replace("changedBefore", "--changed-before")));
            }
            page => page?,
        };
        if page["kind"] != "ChangeList" {
            return Err(unsupported("--changed-since and --changed-before"));
        }
        for item in take_items(&mut page) {
            let versions = ["oldObject", "object"].map(|key| meta::resource_version(&item[key]).to_owned());
            let change = Change::new(item, filter.with_status, keeps_objects);
            // A custom resource may be stored in several versions.
            if seen.insert((change.name(), change.uid.clone(), change.text("action"), versions)) {
                changes.push(change);
            }
        }
        if let Some(max_changes) = max_changes.filter(|it| changes.len() > *it) {
            return Err(Error::Usage(format!(
                "there are more than {max_changes} changes: narrow the query or the period"
            )));
        }
        token = continue_token(&page);
        if token.is_empty() {
            return Ok(changes);
        }
    }
}

fn print(
    printer: &mut Printer<'_>,
    changes: Vec<Change>,
    diff: bool,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let header =
        |more: &[&'static str]| [&["TIME", "CLUSTER", "NAMESPACE", "KIND", "NAME", "CHANGE"], more].concat();
    if printer.is(&Format::Name) {
        let names = BTreeSet::from_iter(changes.iter().map(Change::name));
        return names
            .iter()
            .try_for_each(|name| Ok(writeln!(out, "{}", sanitize(name))?));
    }
    if !printer.is_table() {
        let value = |mut change: Change| {
            if let Some(fields) = change.fields.filter(|_| diff) {
                change.item["diff"] = fields.iter().map(Field::to_value).collect();
            }
            change.item
        };
        return printer.values(out, changes.into_iter().map(value).collect());
    }
    if !diff {
        let limit = if printer.is_wide() { usize::MAX } else { MAX_FIELDS };
        let rows = changes.iter().map(|change| change.cells([change.paths(limit)]));
        return printer.rows(out, &header(&["FIELDS"]), rows.collect());
    }
    if printer.is_csv() {
        let rows = changes.iter().flat_map(Change::field_rows);
        return printer.rows(out, &header(&["FIELD", "OLD", "NEW"]), rows.collect());
    }
    for change in &changes {
        let mut lines = vec![format!(
            "{} {} {}",
            change.time(),
            change.text("action"),
            change.name()
        )];
        lines.extend(
            change
                .fields
                .iter()
                .flatten()
                .map(|field| format!("  {}", field.to_line())),
        );
        if change.fields.as_ref().is_some_and(Vec::is_empty) {
            lines
                .push("  what changed is not stored, such as a Secret's values or a pruned field".to_owned());
        }
        for line in lines {
            writeln!(out, "{}", sanitize(&line.replace('\n', "\\n")))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn printed(output: &str, diff: bool, with_status: bool) -> String {
        let object = |kind: &str, n: i64, rest: Value| {
            let mut object = json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "x", "namespace": "web", "resourceVersion": n.to_string()}});
            machinery::patch::merge_patch(&mut object, &rest);
            object
        };
        let pod = |n, image| {
            object(
                "Pod",
                n,
                json!({"metadata": {"annotations": {APPLIED_HASH: image}}, "spec": {"image": image}, "status": {"restarts": n}}),
            )
        };
        let secret = |n, value| object("Secret", n, json!({"data": {"key": value}}));
        let items = [
            json!({"time": "T1", "action": "Changed", "oldObject": pod(1, "a"), "object": pod(2, "=b")}),
            json!({"time": "T2", "action": "Changed", "oldObject": secret(1, ""), "object": secret(2, "")}),
            json!({"time": "T3", "action": "Changed", "oldObject": secret(2, "hunter1"), "object": secret(3, "hunter2")}),
            json!({"time": "T5", "late": true, "notBefore": "T4", "action": "Deleted", "object": pod(2, "=b")}),
        ];
        let options = FindOptions {
            output: output.parse().unwrap(),
            ..FindOptions::default()
        };
        let (mut printer, mut out) = (Printer::new(&options), Vec::new());
        let changes = items.map(|mut item| {
            item["cluster"] = "c".into();
            Change::new(item, with_status, !printer.is_table())
        });
        print(&mut printer, changes.into(), diff, &mut out).unwrap();
        String::from_utf8(out).unwrap().replace("\r\n", "\n")
    }

    #[test]
    fn a_diff_omits_bookkeeping_fields_and_secret_values() {
        let expected = "T1 Changed c/web/pod/x
  spec.image: a -> =b
T2 Changed c/web/secret/x
  what changed is not stored, such as a Secret's values or a pruned field
T3 Changed c/web/secret/x
  data.key: changed, its value is not shown
T4/T5 Deleted c/web/pod/x
";
        assert_eq!(printed("table", true, false), expected);
        let with_status = expected.replace("=b\n", "=b\n  status.restarts: 1 -> 2\n");
        assert_eq!(printed("table", true, true), with_status);
    }

    #[test]
    fn changes_are_printed_in_every_format() {
        let expected = "TIME,CLUSTER,NAMESPACE,KIND,NAME,CHANGE,FIELD,OLD,NEW
T1,c,web,Pod,x,Changed,spec.image,a,'=b
T2,c,web,Secret,x,Changed,(not stored),,
T3,c,web,Secret,x,Changed,data.key,,(changed)
T4/T5,c,web,Pod,x,Deleted,,,
";
        assert_eq!(printed("csv", true, false), expected);
        let table = printed("table", false, true);
        let first = table.lines().nth(1).unwrap().split_whitespace();
        assert_eq!(
            Vec::from_iter(first).join(" "),
            "T1 c web Pod x Changed spec.image,status.restarts"
        );
        assert_eq!(printed("name", false, false), "c/web/pod/x\nc/web/secret/x\n");
        let list: Value = serde_json::from_str(&printed("json", true, false)).unwrap();
        assert_eq!(
            list["items"][0]["diff"],
            json!([{"path": "spec.image", "old": "a", "new": "=b"}])
        );
        assert_eq!(list["items"][0]["object"]["status"]["restarts"], 2);
    }
}
