//! `--changed-since`, `--changed-before` and `--diff`.

use std::collections::BTreeSet;
use std::io::Write;

use application::plan::fields::Field;
use find::{Change, Search};
use fleet_client::{Hub, sanitize};

use super::print::Printer;
use super::{FindOptions, limit};
use crate::{Error, Format};

/// The maximum number of fields in the FIELDS column, unless the table is wide.
const MAX_FIELDS: usize = 3;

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

pub(super) async fn history(
    hub: &Hub,
    search: &mut Search<'_>,
    options: &FindOptions,
    filter: &History,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let mut printer = Printer::new(options);
    let request = find::History {
        since: filter.since.as_deref(),
        before: filter.before.as_deref(),
        with_status: filter.with_status,
        keeps_objects: !printer.is_table(),
        max_changes: None,
    };
    if printer.is_csv() || printer.is_wide() && !filter.diff {
        search.include_applications();
    }
    let mut changes = search.history(&request).await?;
    // The limit keeps the newest.
    changes.reverse();
    limit(hub, options, &mut changes);
    changes.reverse();
    find::warn_if_late(hub, &changes);
    if changes.is_empty() && printer.report_empty("No changes found.")? {
        return Ok(());
    }
    print(&mut printer, changes, filter.diff, out)
}

fn print(
    printer: &mut Printer<'_>,
    changes: Vec<Change>,
    diff: bool,
    out: &mut dyn Write,
) -> Result<(), Error> {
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
    if !diff && printer.is_wide() {
        let rows = changes
            .iter()
            .map(|it| it.cells([it.paths(usize::MAX), it.application.clone()]));
        return printer.rows(out, &Change::header(&["FIELDS", "APP"]), rows.collect());
    }
    if !diff {
        let rows = changes
            .iter()
            .map(|change| change.cells([change.paths(MAX_FIELDS)]));
        return printer.rows(out, &Change::header(&["FIELDS"]), rows.collect());
    }
    if printer.is_csv() {
        let rows = changes.iter().flat_map(Change::field_rows);
        return printer.rows(
            out,
            &Change::header(&["FIELD", "OLD", "NEW", "APP"]),
            rows.collect(),
        );
    }
    for change in &changes {
        let mut lines = vec![format!(
            "{} {} {}",
            change.interval(),
            change.action,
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
    use fleet_api::annotations::APPLIED_HASH;
    use serde_json::{Value, json};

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
        let expected = "TIME,CLUSTER,NAMESPACE,KIND,NAME,CHANGE,FIELD,OLD,NEW,APP
T1,c,web,Pod,x,Changed,spec.image,a,'=b,
T2,c,web,Secret,x,Changed,(not stored),,,
T3,c,web,Secret,x,Changed,data.key,,(changed),
T4/T5,c,web,Pod,x,Deleted,,,,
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
