//! The container images of an object, and the `image:` filter.

use serde_json::Value;

use crate::path::elements;
use crate::{Comparison, Filter, PagePosition, Pattern, Query, Test, compare};

/// `docker.io` and its aliases.
const DOCKER_HUB: [&str; 3] = ["docker.io/", "index.docker.io/", "registry-1.docker.io/"];
const CONTAINERS: [&str; 3] = ["containers", "initContainers", "ephemeralContainers"];

/// The `image:` filter, applied to one image reference.
#[derive(Debug, Clone, PartialEq)]
pub struct ImageFilter {
    /// The patterns, of which any may match.
    pub patterns: Vec<ImagePattern>,
    /// The image must match none of the patterns.
    pub is_inverted: bool,
}

/// One alternative of `image:`.
#[derive(Debug, Clone, PartialEq)]
pub struct ImagePattern {
    /// Alternative patterns for the image; one must match.
    pub name_patterns: Vec<Pattern>,
    /// Whether the patterns are matched against the [`normalized_image`]. This is true only if they spell out a
    /// default such as `docker.io` or `:latest`. If images were always normalized, `*test*` would match the `:latest`
    /// that is added to every untagged image.
    pub is_normalized: bool,
    /// A version constraint on the tag.
    pub tag: Option<Comparison>,
    /// Whether an image whose tag is not a version also passes the `tag` constraint.
    pub admits_unversioned: bool,
}

impl Query {
    /// Builds a query that finds an example for the warning about unversioned image tags. It selects one object that
    /// this query leaves out only because an image tag is not a version. Returns `None` if no object can be left out
    /// that way, or if this is not the first page.
    pub fn unversioned_tag_query(&self) -> Option<Self> {
        let mut filters = self.filters.clone();
        admit_unversioned(&mut filters, false);
        if filters == self.filters || self.position != PagePosition::default() {
            return None;
        }
        let strict = self
            .filters
            .iter()
            .filter(|it| !filters.contains(it))
            .cloned()
            .collect();
        filters.push(!Filter::all(strict));
        Some(Self {
            filters,
            order: Vec::new(),
            limit: Some(1),
            with_remaining_count: false,
            ..self.clone()
        })
    }
}

/// Widens the filters to also select images whose tag is not a version. Such images are made to pass each tag
/// comparison, except under a negation, where passing would exclude them.
fn admit_unversioned(filters: &mut [Filter], is_negated: bool) {
    for filter in filters {
        let is_negated = is_negated != filter.negated;
        if let Test::Any(inner) | Test::All(inner) = &mut filter.test {
            admit_unversioned(inner, is_negated);
        } else if let Test::Image(images) = &mut filter.test {
            for pattern in &mut images.patterns {
                pattern.admits_unversioned = pattern.tag.is_some() && is_negated == images.is_inverted;
            }
        }
    }
}

impl ImageFilter {
    pub fn matches(&self, image: &str) -> bool {
        self.patterns.iter().any(|pattern| pattern.matches(image)) != self.is_inverted
    }
}

impl ImagePattern {
    /// Builds a pattern from an image as the user wrote it. If the user left out the tag, digest or registry, any
    /// value of that part matches.
    pub(crate) fn new(written: &Pattern, tag: Option<Comparison>) -> Self {
        let mut name = written.clone();
        let mut names = Vec::new();
        let hub_path = DOCKER_HUB
            .iter()
            .find_map(|hub| written.parts[0].strip_prefix(hub));
        if let Some(path) = hub_path {
            name.parts[0] = format!("docker.io/library/{path}");
            names.push(name.clone());
            name.parts[0] = format!("docker.io/{path}");
        } else if !has_registry(&name.parts[0]) {
            let mut any_registry = name.parts.clone();
            any_registry[0].insert(0, '/');
            any_registry.insert(0, String::new());
            names.push(Pattern::from_parts(any_registry));
        }
        let is_normalized = hub_path.is_some()
            || name.parts[0].starts_with("library/")
            || name.parts.last().is_some_and(|last| last.ends_with(":latest"));
        names.push(name);
        let mut name_patterns = Vec::new();
        for name in names {
            if name.parts.last().is_some_and(|last| !last.is_empty()) {
                name_patterns.extend([":", "@"].map(|separator| name.followed_by(separator)));
            }
            name_patterns.push(name);
        }
        Self {
            name_patterns,
            is_normalized,
            tag,
            admits_unversioned: false,
        }
    }

    /// Also requires the digest to start with `digest`.
    pub(crate) fn with_digest(mut self, digest: &str) -> Self {
        let suffix = format!("@{digest}");
        self.name_patterns = self
            .name_patterns
            .iter()
            .map(|pattern| pattern.followed_by(&suffix))
            .collect();
        self
    }

    fn matches(&self, image: &str) -> bool {
        let is_named = if self.is_normalized {
            Pattern::any_matches(&self.name_patterns, &normalized_image(image))
        } else {
            Pattern::any_matches(&self.name_patterns, image)
        };
        let tag = || Some(image.split('@').next()?.rsplit('/').next()?.rsplit_once(':')?.1);
        is_named
            && self.tag.as_slice().iter().all(|bound| {
                tag().is_some_and(|tag| bound.holds(tag))
                    || self.admits_unversioned && tag().and_then(compare::parse_version).is_none()
            })
    }
}

fn has_registry(image: &str) -> bool {
    image
        .split_once('/')
        .is_some_and(|(host, _)| host.contains(['.', ':']) || host == "localhost")
}

/// Normalizes an image as container runtimes do: `nginx` is `docker.io/library/nginx:latest`.
pub fn normalized_image(image: &str) -> String {
    let path = DOCKER_HUB
        .iter()
        .find_map(|hub| image.strip_prefix(hub))
        .unwrap_or(image);
    let prefix = match (path.contains('/'), has_registry(path)) {
        (false, _) => "docker.io/library/",
        (true, false) => "docker.io/",
        (true, true) => "",
    };
    let has_tag = path
        .rsplit('/')
        .next()
        .is_some_and(|name| name.contains([':', '@']));
    format!("{prefix}{path}{}", if has_tag { "" } else { ":latest" })
}

/// The fields that [`images`] reads.
pub(crate) fn image_fields() -> impl Iterator<Item = String> {
    let pods = [
        "spec",
        "template.spec",
        "spec.template.spec",
        "spec.jobTemplate.spec.template.spec",
    ];
    pods.into_iter()
        .flat_map(|pod| CONTAINERS.map(|list| format!("{pod}.{list}.image")))
}

/// The container images of a pod, a pod template or a CronJob: sorted, distinct, not empty, without control characters.
pub fn images(object: &Value) -> Vec<&str> {
    let spec = &object["spec"];
    let pods = [
        spec,
        &object["template"]["spec"],
        &spec["template"]["spec"],
        &spec["jobTemplate"]["spec"]["template"]["spec"],
    ];
    let lists = pods.into_iter().flat_map(|pod| CONTAINERS.map(|list| &pod[list]));
    let mut images: Vec<&str> = lists
        .flat_map(elements)
        .filter_map(|container| container["image"].as_str())
        .filter(|image| !image.is_empty() && !image.contains(char::is_control))
        .collect();
    images.sort_unstable();
    images.dedup();
    images
}
