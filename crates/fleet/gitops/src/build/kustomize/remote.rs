//! Reads kustomize's syntax for a directory of another repository. Pure.

use std::path::Path;

use crate::build::is_manifest;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Base {
    pub(super) url: String,
    /// Empty for the default branch.
    pub(super) reference: String,
    pub(super) path: String,
}

/// Returns whether kustomize would download a path.
pub(super) fn is_http(entry: &str) -> bool {
    entry
        .split_once(':')
        .is_some_and(|it| ["http", "https"].contains(&&*it.0.to_lowercase()))
}

impl Base {
    /// Returns `None` for a local path, and for the URL of a manifest.
    pub(super) fn parse(entry: &str) -> Option<Self> {
        let entry = entry.strip_prefix("git::").unwrap_or(entry);
        let (location, query) = entry.split_once('?').unwrap_or((entry, ""));
        let (host, path) = if let Some((scheme, rest)) = location.split_once("://") {
            let (host, path) = rest.split_once('/')?;
            (format!("{}://{host}/", scheme.to_lowercase()), path)
        } else {
            match location.split_once([':', '/'])? {
                (host, path) if host.eq_ignore_ascii_case("github.com") => {
                    ("https://github.com/".to_owned(), path)
                }
                (host, path) if host.contains('@') => (format!("{host}:"), path),
                _ => return None,
            }
        };
        if is_http(entry) && is_manifest(Path::new(path)) {
            return None;
        }
        let segment_end = |start: usize| path[start..].find('/').map_or(path.len(), |it| start + it);
        // Without a marker, the repository is an owner and a name.
        let end = (path.find("_git/").map(|it| segment_end(it + "_git/".len())))
            .or_else(|| path.find("//"))
            .or_else(|| format!("{path}/").find(".git/").map(segment_end))
            .or_else(|| {
                path.find('/')
                    .filter(|_| host != "file:///")
                    .map(|it| segment_end(it + 1))
            })
            .unwrap_or(path.len());
        let query = reqwest::Url::parse(&format!("query:?{query}")).ok()?;
        let reference = ["ref", "version"]
            .iter()
            .find_map(|name| query.query_pairs().find(|it| it.0 == *name));
        Some(Self {
            url: format!("{host}{}", &path[..end]),
            reference: reference
                .map(|it| it.1.into_owned())
                .filter(|it| it != "HEAD")
                .unwrap_or_default(),
            path: path[end..].trim_matches('/').to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_split_into_repository_ref_and_path() {
        for (entry, expected) in [
            (
                "https://h/acme/lib/config/crd/?ref=v1&timeout=90",
                "https://h/acme/lib v1 config/crd",
            ),
            (
                "github.com/acme/lib?version=a%2Fb",
                "https://github.com/acme/lib a/b ",
            ),
            (
                "git::https://h/a/b/lib.git/base?ref=HEAD",
                "https://h/a/b/lib.git  base",
            ),
            ("ssh://git@h:2222/a/b/lib//base", "ssh://git@h:2222/a/b/lib  base"),
            ("git@h:acme/lib/base", "git@h:acme/lib  base"),
            (
                "https://h/acme/shop/_git/lib/base",
                "https://h/acme/shop/_git/lib  base",
            ),
            ("file:///srv/git/lib?ref=v1", "file:///srv/git/lib v1 "),
            ("https://h/acme/lib/releases/download/v1/all.yaml", ""),
            ("../base", ""),
        ] {
            let found = Base::parse(entry).map(|it| format!("{} {} {}", it.url, it.reference, it.path));
            assert_eq!(found.unwrap_or_default(), expected);
        }
    }
}
