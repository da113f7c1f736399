//! What stops a build or a definition: where, why, and what to do about it.

use std::collections::BTreeSet;
use std::fmt::{self, Display};

use fleet_api::feed::Feed;
use serde::Serialize;
use serde_json::json;

use crate::Id;

/// One step on the way to a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Place {
    /// A file or directory, perhaps as `FILE: line N`.
    File(String),
    Object(Box<Feed>),
    Field(String),
    /// Anything else, such as a chart or a cluster.
    Other(String),
}

/// What a user can do about a [`Finding`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remedy {
    Advice(String),
    /// Add this prefix to the Source's `remotes`.
    Remote(String),
    /// Copy this `KIND/NAMESPACE/NAME` for a root.
    Copy {
        root: Id,
        object: String,
    },
}

impl<T: Into<String>> From<T> for Remedy {
    fn from(advice: T) -> Self {
        Self::Advice(advice.into())
    }
}

impl Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Advice(advice) => f.write_str(advice),
            Self::Remote(prefix) => write!(f, "allow it with --remote {prefix}"),
            Self::Copy { root, object } => write!(
                f,
                "copy it from the clusters with `tombolo source copy {} {object} -n {}`",
                root.name, root.namespace
            ),
        }
    }
}

/// Is made from the text of its cause with [`Describe`], and displays as `FILE: OBJECT: FIELD: CAUSE; REMEDY`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The outermost first. A field may name another object or file.
    places: Vec<Place>,
    pub cause: String,
    pub remedy: Option<Remedy>,
    is_permanent: bool,
}

impl From<String> for Finding {
    fn from(cause: String) -> Self {
        Self {
            places: Vec::new(),
            cause,
            remedy: None,
            is_permanent: false,
        }
    }
}

impl From<&str> for Finding {
    fn from(cause: &str) -> Self {
        cause.to_owned().into()
    }
}

impl Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(text) | Self::Field(text) | Self::Other(text) => f.write_str(text),
            Self::Object(object) => object.fmt(f),
        }
    }
}

impl Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.places.iter().try_for_each(|it| write!(f, "{it}: "))?;
        f.write_str(&self.cause)?;
        self.remedy.iter().try_for_each(|it| write!(f, "; {it}"))
    }
}

/// Has the innermost file, object and field.
impl Serialize for Finding {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut all = json!({"cause": self.cause});
        for place in &self.places {
            let key = match place {
                Place::File(_) => "file",
                Place::Object(_) => "object",
                Place::Field(_) => "field",
                Place::Other(_) => continue,
            };
            all[key] = place.to_string().into();
        }
        if let Some(remedy) = &self.remedy {
            all["remedy"] = remedy.to_string().into();
        }
        all.serialize(serializer)
    }
}

impl Finding {
    fn inside(mut self, place: Place) -> Self {
        self.places.insert(0, place);
        self
    }

    /// Returns the object that it starts with, whose file is yet to be found.
    pub fn unlocated(&self) -> Option<&Feed> {
        let Some(Place::Object(object)) = self.places.first() else {
            return None;
        };
        Some(object)
    }

    /// Names what it is about: its first object, or else its outermost place.
    pub fn subject(&self) -> Option<String> {
        let object = self.places.iter().find(|it| matches!(it, Place::Object(_)));
        object.or(self.places.first()).map(Place::to_string)
    }

    /// Returns whether a remote or a copy would resolve it.
    pub fn needs_input(&self) -> bool {
        matches!(self.remedy, Some(Remedy::Remote(_) | Remedy::Copy { .. }))
    }

    /// Returns whether two have one cause and one remedy. One command allows all remotes, and one copies all objects.
    pub fn is_like(&self, other: &Self) -> bool {
        match (&self.remedy, &other.remedy) {
            (Some(Remedy::Remote(_)), Some(Remedy::Remote(_)))
            | (Some(Remedy::Copy { .. }), Some(Remedy::Copy { .. })) => true,
            (own, others) => own == others && self.cause == other.cause,
        }
    }

    /// Makes it relative to an object or field that the reader has not written.
    #[must_use]
    pub fn below(mut self, outer: &str) -> Self {
        match self.places.first_mut() {
            Some(first) if first.to_string() == outer => drop(self.places.remove(0)),
            Some(Place::Field(field)) => *field = field.replace(&format!("{outer}."), ""),
            Some(_) | None => {}
        }
        self
    }

    /// Renames the files in its places, and in its cause, which may quote a program.
    #[must_use]
    pub fn rename(mut self, rename: impl Fn(&str) -> String) -> Self {
        for place in &mut self.places {
            if let Place::File(text) | Place::Other(text) = place {
                *text = rename(text);
            }
        }
        Self {
            cause: rename(&self.cause),
            ..self
        }
    }
}

/// Distinct findings, in the order in which they were made. Each has a line, and a last one lists the missing remotes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Findings(Vec<Finding>);

impl<T: Into<Finding>> From<T> for Findings {
    fn from(finding: T) -> Self {
        Self(vec![finding.into()])
    }
}

impl<T: Into<Self>> FromIterator<T> for Findings {
    fn from_iter<I: IntoIterator<Item = T>>(all: I) -> Self {
        let mut findings = Self::default();
        all.into_iter().for_each(|it| findings.add(it));
        findings
    }
}

impl std::ops::Deref for Findings {
    type Target = [Finding];

    fn deref(&self) -> &[Finding] {
        &self.0
    }
}

impl Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = self.iter().map(Finding::to_string).chain(self.missing_remotes());
        f.write_str(&Vec::from_iter(lines).join("\nerror: "))
    }
}

impl Findings {
    pub fn add(&mut self, more: impl Into<Self>) {
        for finding in more.into().0 {
            if !self.0.contains(&finding) {
                self.0.push(finding);
            }
        }
    }

    /// Keeps the findings of a result, so that the work can go on.
    pub fn record<T>(&mut self, result: Result<T, impl Into<Self>>) -> Option<T> {
        result.map_err(|it| self.add(it)).ok()
    }

    /// # Errors
    /// If there are any.
    pub fn finish(self) -> Result<(), Self> {
        if self.is_empty() { Ok(()) } else { Err(self) }
    }

    /// Returns whether all are [permanent](Describe::permanent).
    pub fn are_permanent(&self) -> bool {
        self.iter().all(|it| it.is_permanent)
    }

    /// Returns the prefixes that they ask to allow.
    pub fn remotes(&self) -> BTreeSet<&str> {
        let prefixes = self.iter().filter_map(|it| match it.remedy.as_ref()? {
            Remedy::Remote(prefix) => Some(&**prefix),
            Remedy::Advice(_) | Remedy::Copy { .. } => None,
        });
        prefixes.collect()
    }

    /// Returns the objects that they ask to copy.
    pub fn copies(&self) -> BTreeSet<&str> {
        let objects = self.iter().filter_map(|it| match it.remedy.as_ref()? {
            Remedy::Copy { object, .. } => Some(&**object),
            Remedy::Advice(_) | Remedy::Remote(_) => None,
        });
        objects.collect()
    }

    /// Returns the sentence with all `--remote` flags that they ask for, if there are several.
    pub fn missing_remotes(&self) -> Option<String> {
        let prefixes = Vec::from_iter(self.remotes());
        (prefixes.len() > 1).then(|| format!("the remotes need --remote {}", prefixes.join(" --remote ")))
    }
}

/// Adds a place or a remedy to a cause, to findings, or to a result that has failed with these. A later place goes outside.
pub trait Describe: Sized {
    type Output;

    fn edit(self, edit: impl Fn(Finding) -> Finding) -> Self::Output;

    fn in_file(self, file: impl Display) -> Self::Output {
        self.edit(|it| it.inside(Place::File(file.to_string())))
    }

    fn of(self, object: &serde_json::Value) -> Self::Output {
        self.edit(|it| it.inside(Place::Object(Feed::from_object(object).into())))
    }

    fn of_feed(self, object: &Feed) -> Self::Output {
        self.edit(|it| it.inside(Place::Object(object.clone().into())))
    }

    fn at(self, field: impl Display) -> Self::Output {
        self.edit(|it| it.inside(Place::Field(field.to_string())))
    }

    /// For a place that is no file, object or field.
    fn within(self, place: impl Display) -> Self::Output {
        self.edit(|it| it.inside(Place::Other(place.to_string())))
    }

    /// Marks it as following from the content of files alone, so that a retry is useless.
    fn permanent(self) -> Self::Output {
        self.edit(|it| Finding {
            is_permanent: true,
            ..it
        })
    }

    /// Replaces an earlier advice, which was given with less knowledge. A flag or command stays.
    fn remedy(self, remedy: impl Into<Remedy>) -> Self::Output {
        let remedy = remedy.into();
        self.edit(|it| Finding {
            remedy: it
                .remedy
                .filter(|it| !matches!(it, Remedy::Advice(_)))
                .or_else(|| Some(remedy.clone())),
            ..it
        })
    }
}

impl<T: Into<Finding>> Describe for T {
    type Output = Finding;

    fn edit(self, edit: impl Fn(Finding) -> Finding) -> Finding {
        edit(self.into())
    }
}

impl Describe for Findings {
    type Output = Self;

    fn edit(self, edit: impl Fn(Finding) -> Finding) -> Self {
        self.0.into_iter().map(edit).collect()
    }
}

impl<T, E: Describe> Describe for Result<T, E> {
    type Output = Result<T, E::Output>;

    fn edit(self, edit: impl Fn(Finding) -> Finding) -> Self::Output {
        self.map_err(|it| it.edit(edit))
    }
}

#[test]
fn a_finding_keeps_its_parts_through_every_place() {
    let object = json!({"kind": "Kustomization", "metadata": {"namespace": "shop", "name": "web"}});
    let missing = |url: &str| format!("{url} is not in spec.remotes").remedy(Remedy::Remote(url.to_owned()));
    let all = Findings::from_iter(["https://b", "https://a", "https://b"].map(missing))
        .remedy("a more general one")
        .at("spec.sourceRef")
        .of(&object)
        .in_file("a.yaml: line 3");
    assert_eq!(
        json!(all[1]),
        json!({"file": "a.yaml: line 3", "object": "Kustomization shop/web", "field": "spec.sourceRef",
            "cause": "https://a is not in spec.remotes", "remedy": "allow it with --remote https://a"})
    );
    assert_eq!(
        Vec::from_iter(all.to_string().lines().skip(1)),
        [
            "error: a.yaml: line 3: Kustomization shop/web: spec.sourceRef: https://a is not in spec.remotes; allow it with --remote https://a",
            "error: the remotes need --remote https://a --remote https://b"
        ]
    );
}
