//! Compares the URLs that a repository names with the prefixes of `spec.remotes`. Pure.

use std::fmt;

use adoption::{Describe as _, Finding};
use reqwest::Url;

/// A URL without user, query and `.git`. It is safe to print, because a token would be in what is left out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Address {
    /// The scheme, host and port.
    pub(crate) origin: String,
    pub(crate) segments: Vec<String>,
}

impl Address {
    /// Refuses a URL that a client or server could take for another path.
    pub(crate) fn parse(text: &str) -> Result<Self, Finding> {
        let text = fleet_api::sources::with_scheme(text);
        let url = Url::parse(&text).map_err(|error| format!("invalid URL: {error}"))?;
        let path = text
            .split('?')
            .next()
            .unwrap_or_default()
            .to_lowercase()
            .replace("%2e", ".")
            .replace("%2f", "/");
        if path.contains("/..")
            || path.contains("%5c")
            || path.contains(|it: char| it.is_control() || "\\#".contains(it))
        {
            return Err("a URL must not have `..`, `#` or a backslash".into());
        } else if url.password().is_some() || url.scheme() != "ssh" && !url.username().is_empty() {
            return Err(
                "a URL must not hold credentials".remedy("put them into the Secret of spec.secretRef")
            );
        }
        let port = url.port().filter(|it| (url.scheme(), *it) != ("ssh", 22));
        let segments = url.path().split('/').filter(|it| !it.is_empty());
        Ok(Self {
            origin: format!(
                "{}://{}{}",
                url.scheme(),
                url.host_str().unwrap_or_default().to_lowercase(),
                port.map(|it| format!(":{it}")).unwrap_or_default()
            ),
            segments: segments
                .map(|it| it.strip_suffix(".git").unwrap_or(it).to_owned())
                .collect(),
        })
    }

    /// Compares whole path segments, so `/acme` does not cover `/acme-fork`.
    pub(crate) fn starts_with(&self, prefix: &Self) -> bool {
        self.origin == prefix.origin && self.segments.starts_with(&prefix.segments)
    }

    /// Returns the prefix to suggest for a download: at most an owner and a repository, so that it covers later versions.
    pub(crate) fn project(mut self) -> Self {
        self.segments.pop();
        self.segments.truncate(2);
        self
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.origin)?;
        self.segments.iter().try_for_each(|it| write!(f, "/{it}"))
    }
}

/// Resolves a submodule's URL, which may be relative to that of its repository.
pub(crate) fn submodule_url(repository: &str, url: &str) -> String {
    let parent = repository.trim_end_matches('/');
    match url.split_once('/') {
        Some((".", rest)) => format!("{parent}/{rest}"),
        Some(("..", rest)) => {
            let parent = &parent[..parent.rfind(['/', ':']).map_or(0, |it| it + 1)];
            if rest.starts_with("../") {
                submodule_url(parent, rest)
            } else {
                format!("{parent}{rest}")
            }
        }
        Some(_) | None => url.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_covers_only_its_own_host_and_path() {
        let acme = "https://git.example/acme/";
        for (prefix, url, is_covered) in [
            (acme, "https://GIT.example:443/acme/lib.git?token=1", true),
            (
                "https://git.example/acme/lib.git",
                "https://git.example/acme/lib",
                true,
            ),
            ("git@git.example:acme", "ssh://git@git.example:22/acme/lib", true),
            ("/srv/git", "file:///srv/git/lib", true),
            (acme, "https://git.example/acme-fork/lib", false),
            (acme, "http://git.example/acme/lib", false),
            (acme, "https:git.example/acme/lib", false),
            (acme, "https://git.example:8443/acme/lib", false),
            ("https://git.example", "https://git.example.test/acme", false),
            (
                "https://git.example",
                "https://git.example@other.example/a",
                false,
            ),
            (
                "https://git.example",
                "https://git.example\\@other.example/a",
                false,
            ),
            (acme, "https://git.example/acme/../other", false),
            (acme, "https://git.example/acme/a%2F%2E%2E%2f..%2fother", false),
            (acme, "https://git.example/acme/..;/other", false),
            ("/srv/git", "/srv/git/../../etc", false),
        ] {
            let prefix = Address::parse(prefix).unwrap();
            assert_eq!(
                Address::parse(url).is_ok_and(|it| it.starts_with(&prefix)),
                is_covered,
                "{url}"
            );
        }
    }

    #[test]
    fn a_submodule_is_relative_to_its_repository() {
        for (repository, url, expected) in [
            ("https://h/acme/app.git", "../lib.git", "https://h/acme/lib.git"),
            ("https://h/acme/app/", "./lib", "https://h/acme/app/lib"),
            ("git@h:acme/app", "../../other/lib", "git@h:other/lib"),
            ("/srv/app", "https://h/lib", "https://h/lib"),
        ] {
            assert_eq!(submodule_url(repository, url), expected);
        }
    }
}
