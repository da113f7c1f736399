//! Placeholders for what differs between two correct servers: uids, revisions, times, generated names, allocated
//! addresses and ports, tokens. Values are numbered as they first appear (`$REVISION2`), so that it still shows
//! whether one has changed. What a client sent is never scrubbed.

use std::collections::BTreeSet;

use jiff::Timestamp;
use machinery::patch::equal_except;
use serde_json::Value;

use crate::{items, text};

/// How the volume of a pod's token is called, before its random end.
const TOKEN_VOLUME: &str = "kube-api-access-";
const SUFFIX_LENGTH: usize = 5;

/// What the placeholders stand for, in one sequence on one server.
#[derive(Debug)]
pub(crate) struct Placeholders {
    /// Replaced wherever they appear in a text. A placeholder comes after those that it begins with.
    words: Vec<(String, String)>,
    /// Replaced in their own fields alone.
    values: Vec<(String, Value)>,
    /// All requests so far.
    sent: String,
    /// No time that a server tells is earlier.
    since: Timestamp,
    last_time: String,
    /// The newest version of an object that was answered.
    newest: Value,
}

impl Placeholders {
    pub(crate) fn new(words: &[(&str, &str)], now: Timestamp) -> Self {
        Self {
            words: words
                .iter()
                .map(|&(name, word)| (name.to_owned(), word.to_owned()))
                .collect(),
            values: Vec::new(),
            sent: String::new(),
            newest: Value::Null,
            since: now - jiff::SignedDuration::from_hours(1),
            last_time: now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        }
    }

    /// A text as this server must get it.
    pub(crate) fn expand_text(&self, text: &str) -> String {
        let text = text.replace("$TIME", &self.last_time);
        self.words
            .iter()
            .rev()
            .fold(text, |text, (name, word)| text.replace(name, word))
    }

    /// A body as this server must get it.
    pub(crate) fn expand(&mut self, body: &Value) -> serde_json::Result<Value> {
        let mut text = body.to_string();
        self.sent.push_str(&text);
        for (name, value) in &self.values {
            text = text.replace(&format!("\"{name}\""), &value.to_string());
        }
        serde_json::from_str(&self.expand_text(&text))
    }

    /// A text of this server with placeholders.
    pub(crate) fn scrub_text(&self, text: &str) -> String {
        self.words
            .iter()
            .fold(text.to_owned(), |text, (name, word)| text.replace(word, name))
    }

    /// An answer of this server with placeholders.
    pub(crate) fn scrub(&mut self, mut body: Value) -> serde_json::Result<Value> {
        // Where a list stands depends on all other writers of the server.
        if body.get("items").is_some() {
            for field in ["/metadata/resourceVersion", "/metadata/continue"] {
                if let Some(value) = body.pointer_mut(field).filter(|value| **value != "") {
                    *value = "$POSITION".into();
                }
            }
        }
        if let Some(token) = body.pointer_mut("/status/token").filter(|token| **token != "") {
            *token = "$TOKEN".into();
        }
        // The real server gathers a user's rules in the order of a hash map.
        for field in ["/status/resourceRules", "/status/nonResourceRules"] {
            if let Some(rules) = body.pointer_mut(field).and_then(Value::as_array_mut) {
                rules.sort_by_cached_key(Value::to_string);
            }
        }
        self.follow_clock(&body);
        self.walk("", &mut body);
        serde_json::from_str(&self.scrub_text(&body.to_string()))
    }

    /// A write whose changes are all undone still stamps its manager with the time: whether that makes a new revision
    /// depends on whether a second has passed. Such a revision takes over the placeholder of the one before.
    fn follow_clock(&mut self, object: &Value) {
        let revision = &object["metadata"]["resourceVersion"];
        if object["metadata"]["managedFields"].is_null()
            || revision.is_null()
            || self.values.iter().any(|(_, known)| known == revision)
        {
            return;
        }
        let before = std::mem::replace(&mut self.newest, object.clone());
        let only_times = before["metadata"]["managedFields"] != object["metadata"]["managedFields"]
            && equal_except(
                &before,
                object,
                &["/metadata/resourceVersion", "/metadata/managedFields"],
            )
            && timeless_managers(&before) == timeless_managers(object);
        let known = self
            .values
            .iter_mut()
            .find(|(_, known)| *known == before["metadata"]["resourceVersion"]);
        if let Some((_, known)) = known.filter(|_| only_times) {
            *known = revision.clone();
        }
    }

    fn walk(&mut self, field: &str, value: &mut Value) {
        match value {
            Value::Object(map) => {
                if let (Some(prefix), Some(name)) = (map.get("generateName"), map.get("name")) {
                    self.learn_suffix(text(prefix), text(name));
                }
                map.iter_mut()
                    .filter(|(field, _)| *field != "fieldsV1")
                    .for_each(|(field, value)| self.walk(field, value));
            }
            Value::Array(list) => list.iter_mut().for_each(|item| self.walk(field, item)),
            Value::String(_) | Value::Number(_) => self.scalar(field, value),
            Value::Null | Value::Bool(_) => {}
        }
    }

    fn scalar(&mut self, field: &str, value: &mut Value) {
        let word = text(value);
        match field {
            "uid" if word.len() == 36 => self.learn("$UID", word),
            "name" => self.learn_suffix(TOKEN_VOLUME, word),
            "resourceVersion" if word.parse::<u64>().is_ok() => self.replace("$REVISION", value),
            "clusterIP" | "clusterIPs" if word.contains(['.', ':']) => self.replace("$ADDRESS", value),
            "nodePort" | "healthCheckNodePort" => self.replace("$PORT", value),
            _ => {
                let is_late =
                    word.ends_with('Z') && word.parse().is_ok_and(|time: Timestamp| time >= self.since);
                if is_late && !self.sent.contains(word) {
                    self.last_time = word.to_owned();
                    *value = "$TIME".into();
                }
            }
        }
    }

    fn learn_suffix(&mut self, prefix: &str, name: &str) {
        let parts = name.split_at_checked(name.len().saturating_sub(SUFFIX_LENGTH));
        // A long prefix is cut.
        if let Some((base, suffix)) = parts
            && (base == prefix || name.len() == 63 && prefix.starts_with(base))
            && suffix.len() == SUFFIX_LENGTH
        {
            self.learn("$SUFFIX", suffix);
        }
    }

    fn learn(&mut self, class: &str, word: &str) {
        if !self.words.iter().any(|(_, known)| known == word) && !self.sent.contains(word) {
            self.words.push((next_name(class, &self.words), word.to_owned()));
        }
    }

    fn replace(&mut self, class: &str, value: &mut Value) {
        if let Some((name, _)) = self.values.iter().find(|(_, known)| known == value) {
            *value = name.as_str().into();
        } else if !self.sent.contains(&value.to_string()) {
            let name = next_name(class, &self.values);
            self.values
                .push((name.clone(), std::mem::replace(value, name.into())));
        }
    }
}

fn timeless_managers(object: &Value) -> BTreeSet<String> {
    let entries = items(&object["metadata"]["managedFields"]).iter().cloned();
    entries
        .map(|mut entry| {
            entry["time"] = entry["time"].is_string().into();
            entry.to_string()
        })
        .collect()
}

fn next_name<T>(class: &str, known: &[(String, T)]) -> String {
    format!(
        "{class}{}",
        known.iter().filter(|(name, _)| name.starts_with(class)).count() + 1
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_a_server_chose_is_numbered_and_what_a_client_sent_stays() {
        let mut placeholders =
            Placeholders::new(&[("$NAME", "web")], "2030-01-01T00:00:00Z".parse().unwrap());
        placeholders
            .expand(&json!({"nodePort": 30001, "at": "2031-01-01T00:00:00Z"}))
            .unwrap();
        let answer = json!([
            {"resourceVersion": "7", "nodePort": 30001, "at": "2031-01-01T00:00:00Z"},
            {"resourceVersion": "9", "nodePort": 30002, "at": "2030-01-01T00:00:01Z"},
            {"resourceVersion": "7", "generateName": "web-", "name": "web-x2x4z"},
        ]);
        let scrubbed = json!([
            {"resourceVersion": "$REVISION1", "nodePort": 30001, "at": "2031-01-01T00:00:00Z"},
            {"resourceVersion": "$REVISION2", "nodePort": "$PORT1", "at": "$TIME"},
            {"resourceVersion": "$REVISION1", "generateName": "$NAME-", "name": "$NAME-$SUFFIX1"},
        ]);
        assert_eq!(placeholders.scrub(answer.clone()).unwrap(), scrubbed);
        assert_eq!(placeholders.expand(&scrubbed).unwrap(), answer);
    }
}
