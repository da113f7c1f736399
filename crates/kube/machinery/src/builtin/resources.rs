//! The built-in resources.

use std::sync::LazyLock;

/// The output of `cargo xtask codegen resources`. Its header documents the format.
const RESOURCES_TABLE: &str = include_str!("resources.txt");

static RESOURCES: LazyLock<Vec<Resource>> = LazyLock::new(|| parse(RESOURCES_TABLE));

/// A built-in resource of one version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resource {
    /// The group, empty for core.
    pub group: &'static str,
    pub version: &'static str,
    /// The name in URLs.
    pub plural: &'static str,
    pub singular: &'static str,
    pub kind: &'static str,
    pub namespaced: bool,
    /// Short names for kubectl.
    pub short_names: Vec<&'static str>,
    /// Categories for kubectl, such as `all`.
    pub categories: Vec<&'static str>,
    /// The supported verbs, sorted.
    pub verbs: Vec<&'static str>,
    /// Its subresources, sorted by name.
    pub subresources: Vec<Subresource>,
}

/// A subresource: `status`, `scale`, `log`, …
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subresource {
    /// The last segment of its URL.
    pub name: &'static str,
    pub group: &'static str,
    pub version: &'static str,
    /// The kind of its request and response bodies.
    pub kind: &'static str,
    /// The supported verbs, sorted.
    pub verbs: Vec<&'static str>,
}

impl Resource {
    #[must_use]
    pub fn api_version(&self) -> String {
        crate::resource::join_api_version(self.group, self.version)
    }

    #[must_use]
    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources
            .iter()
            .find(|subresource| subresource.name == name)
    }
}

/// All built-in resources, in the order in which discovery lists them.
#[must_use]
pub fn resources() -> &'static [Resource] {
    &RESOURCES
}

/// One resource by group, version and plural name.
#[must_use]
pub fn resource(group: &str, version: &str, plural: &str) -> Option<&'static Resource> {
    resources().iter().find(|candidate| {
        candidate.group == group && candidate.version == version && candidate.plural == plural
    })
}

/// Returns the resource that serves a kind.
#[must_use]
pub fn resource_of_kind(gvk: &crate::Gvk) -> Option<&'static Resource> {
    resources().iter().find(|candidate| {
        candidate.group == gvk.group && candidate.version == gvk.version && candidate.kind == gvk.kind
    })
}

/// The built-in groups with their versions, in the order of discovery; core has the empty group.
#[must_use]
pub fn group_versions() -> Vec<(&'static str, &'static str)> {
    let mut versions: Vec<(&str, &str)> = resources()
        .iter()
        .map(|resource| (resource.group, resource.version))
        .collect();
    versions.dedup();
    versions
}

/// Parses the table: a header `= GROUP/VERSION`, then one line per resource. The scope `n` means namespaced, and `-`
/// is an empty list.
fn parse(text: &'static str) -> Vec<Resource> {
    let (mut group, mut version) = ("", "");
    let mut parsed = Vec::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        if let Some(head) = line.strip_prefix("= ") {
            (group, version) = head.split_once('/').unwrap_or(("", head));
            continue;
        }
        let mut words = line.split(' ');
        let mut word = || words.next().unwrap_or_default();
        let (plural, singular, kind, scope) = (word(), word(), word(), word());
        let (short_names, categories, verb_letters) = (parse_list(word()), parse_list(word()), word());
        let subresources = words
            .map(|word| parse_subresource(word, group, version))
            .collect();
        parsed.push(Resource {
            group,
            version,
            plural,
            singular,
            kind,
            namespaced: scope == "n",
            short_names,
            categories,
            verbs: parse_verbs(verb_letters),
            subresources,
        });
    }
    parsed
}

fn parse_subresource(text: &'static str, group: &'static str, version: &'static str) -> Subresource {
    let mut parts = text.splitn(3, ':');
    let mut part = || parts.next().unwrap_or_default();
    let (name, qualified_kind, letters) = (part(), part(), part());
    let (group, version, kind) = match qualified_kind.rsplit_once('/') {
        Some((api_version, kind)) => {
            let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
            (group, version, kind)
        }
        None => (group, version, qualified_kind),
    };
    Subresource {
        name,
        group,
        version,
        kind,
        verbs: parse_verbs(letters),
    }
}

fn parse_list(text: &'static str) -> Vec<&'static str> {
    if text == "-" {
        Vec::new()
    } else {
        text.split(',').collect()
    }
}

fn parse_verbs(letters: &str) -> Vec<&'static str> {
    letters
        .chars()
        .map(|letter| match letter {
            'c' => "create",
            'd' => "delete",
            'x' => "deletecollection",
            'g' => "get",
            'l' => "list",
            'p' => "patch",
            'u' => "update",
            _ => "watch",
        })
        .collect()
}
