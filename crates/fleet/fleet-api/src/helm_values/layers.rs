//! Values that are composed of layers, some of which may be keys of Secrets and ConfigMaps in the member.
//!
//! The deployer composes those. Until then, the values list their layers under [`KEY`], and the rest of them is the top layer.
//! No message quotes a value.

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};

use super::{Segment, as_map, integer_argument, merge, parse_path, parse_value, set};
use crate::secret;

pub const KEY: &str = "apps.tombolo.io/valuesFrom";
const OTHER_TYPE: &str = "targetPath leads through a value of another type";

/// A key of a Secret or ConfigMap, or values that are known already.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Layer {
    /// Where it is declared, for messages.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub field: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kind: String,
    /// Set by one of Flux's definitions. The default is the release's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub key: String,
    /// Makes the content a single value, as with `helm --set`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target_path: Option<String>,
    /// Whether that value is text, whatever it looks like.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub literal: bool,
    /// Whether the object or the key may be missing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
    /// The parsed content, once it is read.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub value: Option<Value>,
}

/// A null is a value too.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(deserializer).map(Some)
}

/// Parses the documents of a YAML text.
pub type ParseYaml = fn(&str) -> Option<Vec<Value>>;

impl Layer {
    pub fn is_secret(&self) -> bool {
        self.kind == "Secret"
    }

    /// Names the key.
    pub fn title(&self) -> String {
        let namespace = self.namespace.iter().flat_map(|it| [it, "/"]).collect::<String>();
        format!("key {} of {} {namespace}{}", self.key, self.kind, self.name)
    }

    pub fn problem(&self, problem: &str) -> String {
        format!("{}: {}: {problem}", self.field, self.title())
    }

    /// Returns the layer with its content in `object`, or `None` if that is optional and missing.
    ///
    /// # Errors
    /// If the content is missing or invalid.
    pub fn read(mut self, object: Option<&Value>, yaml: ParseYaml) -> Result<Option<Self>, String> {
        let content = object.and_then(|it| {
            let plain = it[if self.is_secret() { "stringData" } else { "data" }][&self.key].as_str();
            plain
                .map(str::to_owned)
                .or_else(|| secret::text(it, &self.key).filter(|_| self.is_secret()))
        });
        let content = match content {
            Some(content) => content,
            None if self.optional => return Ok(None),
            None if object.is_some() => return Err(self.problem("it does not exist")),
            None => return Err(self.problem(&format!("the {} does not exist in the cluster", self.kind))),
        };
        self.value = Some(self.parse(&content, yaml).map_err(|it| self.problem(it))?);
        Ok(Some(self))
    }

    fn parse(&self, content: &str, yaml: ParseYaml) -> Result<Value, &'static str> {
        const QUOTES: [char; 2] = ['\'', '"'];
        const NO_MAP: &str = "it is not a YAML map";
        if self.target_path.is_none() {
            let (mut values, documents) = (json!({}), yaml(content).ok_or(NO_MAP)?);
            // Flux reads only the first document.
            for document in documents
                .into_iter()
                .take(if self.namespace.is_some() { 1 } else { usize::MAX })
            {
                merge(&mut values, &as_map(document).ok_or(NO_MAP)?);
            }
            return Ok(values);
        } else if self.literal {
            return Ok(json!(content));
        }
        let is_quoted = QUOTES
            .iter()
            .any(|it| content.starts_with(*it) && content.ends_with(*it));
        parse_value(
            if is_quoted {
                content.trim_matches(QUOTES)
            } else {
                content
            },
            is_quoted,
        )
        .ok_or("it has a comma or brace; escape that with a backslash, or set literal")
    }
}

/// Values, with their layers apart.
#[derive(Debug, Clone, Default)]
pub struct Layered {
    pub layers: Vec<Layer>,
    pub top: Value,
}

impl Layered {
    /// # Errors
    /// If [`KEY`] is not a list of layers.
    pub fn split(values: &Value) -> Result<Self, String> {
        let mut top = as_map(values.clone()).unwrap_or(json!({}));
        let layers = top
            .as_object_mut()
            .and_then(|it| it.remove(KEY))
            .unwrap_or(json!([]));
        let layers =
            serde_json::from_value(layers).map_err(|_| format!("values: the key {KEY} is reserved"))?;
        Ok(Self { layers, top })
    }

    /// The inverse of [`Self::split`].
    pub fn join(mut self) -> Value {
        if !self.layers.is_empty() {
            self.top[KEY] = json!(self.layers);
        }
        self.top
    }

    /// Adds a layer that wins over all values so far.
    pub fn push(&mut self, layer: Layer) {
        let below = Some(std::mem::replace(&mut self.top, json!({}))).filter(|it| *it != json!({}));
        self.layers.extend(below.map(|it| Layer {
            value: Some(it),
            ..Layer::default()
        }));
        self.layers.push(layer);
    }

    /// Forgets the contents of Secrets.
    #[must_use]
    pub fn without_secrets(mut self) -> Self {
        self.layers
            .iter_mut()
            .filter(|it| it.is_secret())
            .for_each(|it| it.value = None);
        self
    }

    /// Merges the layers that are read, as Flux does. Also returns the paths that they have set to integers.
    ///
    /// # Errors
    /// If a layer's path is invalid.
    pub fn compose(&self) -> Result<(Value, Vec<String>), String> {
        let (mut merged, mut top) = (json!({}), self.top.clone());
        for (layer, value) in self.layers.iter().filter_map(|it| Some((it, it.value.as_ref()?))) {
            let Some(path) = &layer.target_path else {
                merge(&mut merged, value);
                continue;
            };
            let path = parse_path(path)
                .ok_or_else(|| layer.problem("targetPath must be a path such as a.b[0].c"))?;
            if overwrites_top(&path, &merged, &top) {
                set(&mut top, &path, value.clone()).ok_or_else(|| layer.problem(OTHER_TYPE))?;
            }
            merge(&mut merged, &top);
            set(&mut merged, &path, value.clone()).ok_or_else(|| layer.problem(OTHER_TYPE))?;
        }
        merge(&mut merged, &top);
        let paths = self
            .layers
            .iter()
            .filter(|it| it.value.is_some())
            .filter_map(|it| it.target_path.clone());
        let integers = paths
            .filter(|it| integer_argument(&merged, it).is_some())
            .collect();
        Ok((merged, integers))
    }

    /// Returns what is known without Secrets and without the member.
    pub fn public(self) -> Value {
        let public = self.without_secrets();
        // It can fail only where a missing layer would have changed the type of a value.
        public.compose().map_or(public.top, |it| it.0)
    }
}

/// Flux merges the inline values last. A `targetPath` still wins within a list or map that no earlier layer has brought in,
/// because Flux then edits the inline one in place.
fn overwrites_top(path: &[Segment], mut merged: &Value, mut top: &Value) -> bool {
    for segment in &path[..path.len() - 1] {
        let Segment::Key(key) = segment else { break };
        (merged, top) = (&merged[key], &top[key]);
        if top.is_array() || top.is_object() && !merged.is_object() {
            return true;
        }
    }
    false
}
