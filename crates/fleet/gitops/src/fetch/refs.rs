//! Resolves a Source's `ref` among a repository's branches and tags. Pure.

use std::collections::BTreeMap;

pub(crate) const HEADS: &str = "refs/heads/";
pub(crate) const TAGS: &str = "refs/tags/";
const SHA1_DIGITS: usize = 40;
pub(crate) const SHA256_DIGITS: usize = 64;

/// A commit or an artifact, with the ref that names it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    /// The full name of its branch or tag, or empty if it is pinned.
    pub reference: String,
    /// The commit ID or digest.
    pub id: String,
}

impl Target {
    pub fn new(reference: &str, id: &str) -> Self {
        Self {
            reference: reference.to_owned(),
            id: id.to_owned(),
        }
    }

    /// Returns a short form, such as `main@1a2b3c4d`.
    pub fn name(&self) -> String {
        let id: String = self.id.trim_start_matches("sha256:").chars().take(8).collect();
        match self.reference.trim_start_matches(HEADS).trim_start_matches(TAGS) {
            "" => id,
            reference => format!("{reference}@{id}"),
        }
    }
}

/// The commits of a repository, by the full name of their ref. The default one is under the empty name. The object of an
/// annotated tag is under a name that no ref has, so that signing the tag again changes the listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Refs(pub(crate) BTreeMap<String, Target>);

pub(crate) fn is_range(reference: &str) -> bool {
    reference.contains(['*', '^', '~', '<', '>', '=', '|', ' ']) || reference.ends_with(".x")
}

pub(crate) fn is_commit_id(text: &str) -> bool {
    [SHA1_DIGITS, SHA256_DIGITS].contains(&text.len()) && text.bytes().all(|it| it.is_ascii_hexdigit())
}

/// Returns whether a text may be the beginning of a commit ID.
pub(crate) fn is_abbreviation(text: &str) -> bool {
    (7..SHA1_DIGITS).contains(&text.len()) && text.bytes().all(|it| it.is_ascii_hexdigit())
}

impl Refs {
    /// Parses the output of `git ls-remote --symref`.
    pub fn parse(listing: &str) -> Self {
        let (mut refs, mut head) = (BTreeMap::new(), "");
        for (value, name) in listing.lines().filter_map(|it| it.split_once('\t')) {
            // The commit of an annotated tag follows the tag.
            let name = name.trim_end_matches("^{}");
            if name == "HEAD" {
                head = value.strip_prefix("ref: ").unwrap_or(head);
            } else if (name.starts_with(HEADS) || name.starts_with(TAGS)) && is_commit_id(value) {
                let tag = refs.insert(name.to_owned(), Target::new(name, value));
                refs.extend(tag.map(|it| (format!("\0{name}"), it)));
            }
        }
        refs.extend(refs.get(head).cloned().map(|it| (String::new(), it)));
        Self(refs)
    }

    /// `previous` is the ref of the applied revision. A deleted branch does not turn into a tag or range of its name.
    pub(crate) fn resolve(&self, reference: &str, previous: &str) -> Result<Target, String> {
        if let Some(exact) = self.0.get(reference) {
            return Ok(exact.clone());
        }
        let was_branch = previous.strip_prefix(HEADS) == Some(reference);
        match [HEADS, TAGS].map(|prefix| self.0.get(&format!("{prefix}{reference}"))) {
            _ if is_commit_id(reference) => Ok(Target::new("", &reference.to_lowercase())),
            [Some(_), Some(_)] => Err(format!(
                "{reference:?} is a branch and a tag; prefix it with {HEADS} or {TAGS}"
            )),
            [None, _] if was_branch => Err(format!("branch {reference:?} was deleted")),
            [Some(found), None] | [None, Some(found)] => Ok(found.clone()),
            _ if reference.is_empty() => {
                Err("the repository has no default branch; push to it, or set spec.ref".to_owned())
            }
            _ if is_range(reference) => {
                let tag = highest(reference, self.0.keys().filter_map(|it| it.strip_prefix(TAGS)))?;
                self.resolve(&format!("{TAGS}{tag}"), "")
            }
            _ => Err(format!(
                "{reference:?} is no branch or tag of the repository, and no full commit ID"
            )),
        }
    }
}

pub(crate) fn highest<'a>(range: &str, tags: impl Iterator<Item = &'a str>) -> Result<&'a str, String> {
    gotemplate::highest_version(range, tags)
        .ok_or_else(|| format!("no tag matches the semver range {range:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_branches_tags_and_ranges() {
        let names = "heads/main heads/both tags/both tags/v1.9.0 tags/v1.10.0 tags/v1.10.0^{} tags/v1.11.0-rc.1 tags/2.0.0 tags/2026";
        let lines = names
            .split(' ')
            .enumerate()
            .map(|(index, name)| format!("{}\trefs/{name}", index.to_string().repeat(40)));
        let refs = Refs::parse(&format!(
            "ref: refs/heads/main\tHEAD\n{}",
            Vec::from_iter(lines).join("\n")
        ));
        for (reference, previous, expected) in [
            ("", "", "main@00000000"),
            ("1.x", "", "v1.10.0@55555555"),
            ("*", "", "2.0.0@77777777"),
            ("refs/tags/both", "", "both@22222222"),
            ("both", "", "is a branch and a tag"),
            ("1.x", "refs/heads/1.x", "was deleted"),
            ("1.9", "", "is no branch or tag"),
            ("^3", "", "no tag matches"),
        ] {
            let found = refs
                .resolve(reference, previous)
                .map_or_else(|error| error, |it| it.name());
            assert!(found.contains(expected), "{reference}: {found}");
        }
    }
}
