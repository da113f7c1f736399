//! Shows changed templates and overrides as line diffs of their YAML, without secret values. Pure.

use application::history::ObjectChange;
use application::preview::Preview;
use find::{Kinds, group_of};
use fleet_api::annotations::{KUBECTL_LAST_APPLIED, LAST_APPLIED};
use machinery::meta;
use serde_json::Value;
use similar::{Algorithm, ChangeTag};

use crate::view::{Block, Health};

const CONTEXT_LINES: usize = 3;
const MAX_LINES: usize = 2_000;
const MAX_OBJECTS: usize = 200;

pub(crate) fn without_bookkeeping(object: Option<&Value>) -> Option<Value> {
    let mut object = object?.clone();
    meta::ensure_annotations(&mut object)
        .retain(|key, _| ![LAST_APPLIED, KUBECTL_LAST_APPLIED].contains(&&**key));
    meta::ensure_metadata(&mut object).retain(|_, it| it.as_object().is_none_or(|it| !it.is_empty()));
    Some(object)
}

/// Returns each line with its CSS class, and an ellipsis between hunks.
fn lines(before: &str, after: &str) -> Vec<(&'static str, String)> {
    let [before, after] = [before, after].map(|it| Vec::from_iter(it.lines()));
    let mut lines = Vec::new();
    for hunk in similar::group_diff_ops(
        similar::capture_diff_slices(Algorithm::Myers, &before, &after),
        CONTEXT_LINES,
    ) {
        lines.extend((!lines.is_empty()).then(|| ("gap", "  ⋯".to_owned())));
        let changes = hunk.iter().flat_map(|it| it.iter_changes(&before, &after));
        lines.extend(changes.map(|it| match it.tag() {
            ChangeTag::Delete => ("removed", format!("- {}", it.value())),
            ChangeTag::Insert => ("added", format!("+ {}", it.value())),
            ChangeTag::Equal => ("", format!("  {}", it.value())),
        }));
    }
    lines
}

fn block(title: String, change: &ObjectChange) -> Block {
    if change.before.iter().chain(&change.after).any(Value::is_null) {
        return Block::Diff(title, vec![("gap", "You may not read its content.".to_owned())]);
    }
    let [before, after] =
        [&change.before, &change.after].map(|it| without_bookkeeping(it.as_ref()).unwrap_or_default());
    let [before, after] = application::mask::pair(&before, &after).map(|it| {
        if it.is_null() {
            String::new()
        } else {
            codec::yaml::to_string(&it)
        }
    });
    let mut lines = lines(&before, &after);
    if lines.len() > MAX_LINES {
        let more = lines.split_off(MAX_LINES).len();
        lines.push(("gap", format!("{more} more lines are not shown.")));
    }
    Block::Diff(title, lines)
}

pub(crate) fn blocks(changes: &[ObjectChange]) -> Vec<Block> {
    let kinds = Kinds::from_iter(
        changes
            .iter()
            .map(|it| (&*it.feed.kind, group_of(&it.feed.api_version))),
    );
    let title = |change: &ObjectChange| {
        let mut feed = change.feed.clone();
        feed.kind = kinds.name(&feed.kind, group_of(&feed.api_version));
        format!("{feed}: {}", change.verb())
    };
    let mut blocks = Vec::from_iter(changes.iter().take(MAX_OBJECTS).map(|it| block(title(it), it)));
    let rest = changes.iter().skip(MAX_OBJECTS);
    blocks.extend(rest.map(|it| Block::text(title(it))));
    blocks.extend(
        changes
            .is_empty()
            .then(|| Block::text("No change to its templates or its own overrides.")),
    );
    blocks
}

pub(crate) fn losses(preview: &Preview) -> Option<Block> {
    let status = Health::Error.status("This deletes from the member clusters, with their data");
    (!preview.losses.is_empty()).then(|| Block::Notice(status.note(preview.losses.join("; "))))
}

#[cfg(test)]
mod tests {
    use fleet_api::feed::Feed;
    use serde_json::json;

    use super::*;

    fn shown(object: impl Fn(&str) -> Value) -> String {
        let [before, after] = ["hunter1", "hunter2"].map(object);
        let (feed, before, after) = (Feed::from_object(&after), Some(before), Some(after));
        format!("{:?}", blocks(&[ObjectChange { feed, before, after }]))
    }

    #[test]
    fn shows_the_changed_lines_with_context() {
        let text = shown(|it| json!({"kind": "ConfigMap", "data": {"a": "same", "b": it}}));
        for line in [
            r#"("", "    a: same")"#,
            r#"("removed", "-   b: hunter1")"#,
            r#"("added", "+   b: hunter2")"#,
        ] {
            assert!(text.contains(line), "{text}");
        }
    }

    #[test]
    fn says_that_secret_values_changed_without_showing_them() {
        let objects: [fn(&str) -> Value; 7] = [
            |it| json!({"kind": "Secret", "apiVersion": "v1", "stringData": {"p": it}}),
            |it| json!({"kind": "Override", "spec": {"target": {"name": "any kind"}, "patch": [{"value": it}]}}),
            |it| json!({"kind": "Override", "spec": {"feed": {"kind": "Secret"}, "patch": {"data": {"p": it}}}}),
            |it| json!({"kind": "Override", "spec": {"values": {"db": {"password": it}}}}),
            |it| json!({"kind": "Override", "spec": {"valuesFrom": [{"values": {"url": it}}]}}),
            |it| json!({"kind": "Globalization", "spec": {"feed": {"kind": "Secret"}, "overrides": [{"value": it}]}}),
            |it| json!({"kind": "Globalization", "spec": {"overrides": [{"type": "Helm", "value": format!("token: {it}")}]}}),
        ];
        for text in objects.map(shown) {
            assert!(!text.contains("hunter") && text.contains("*** (after)"), "{text}");
        }
    }
}
