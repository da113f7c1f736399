//! Links to commits at GitHub, GitLab, Gitea and Bitbucket. Pure.

use std::sync::Arc;

use fleet_api::sources::{Source, with_scheme};
use machinery::meta;
use serde_json::Value;
use url::Url;

use crate::view::{Cell, link};

/// Returns the URL that a Subscription's Source has last applied, or an empty string.
pub(super) fn repository<'a>(sources: &'a [Arc<Value>], subscription: &Value) -> &'a str {
    let own = sources
        .iter()
        .find(|it| meta::namespaced_name(it) == meta::namespaced_name(subscription));
    own.map_or("", |it| Source::view(it).status().revision().url())
}

/// Returns the text, as a link if the commit has a page.
pub(super) fn cell(text: String, repository: &str, id: &str) -> Cell {
    match url(repository, id) {
        Some(url) => Cell::Names(String::new(), vec![link(text, url)]),
        None => text.into(),
    }
}

/// A host that does not reveal its software gets the path of GitHub and Gitea.
fn url(repository: &str, id: &str) -> Option<String> {
    let url = Url::parse(&with_scheme(repository)).ok()?;
    let (host, path) = (
        url.host_str()?,
        url.path().trim_matches('/').trim_end_matches(".git"),
    );
    let origin = match url.scheme() {
        _ if url.query().is_some() => return None,
        "http" | "https" => url.origin().ascii_serialization(),
        "ssh" if repository.starts_with("ssh://") || !url.username().is_empty() => format!("https://{host}"),
        _ => return None,
    };
    let is_plain = |text: &str| {
        !text.is_empty()
            && text
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || "-._~/:".contains(it))
    };
    if ![host, path, id].into_iter().all(is_plain) || !id.chars().all(|it| it.is_ascii_hexdigit()) {
        return None;
    }
    Some(match Vec::from_iter(path.split('/'))[..] {
        [_] => return None,
        _ if host == "bitbucket.org" => format!("{origin}/{path}/commits/{id}"),
        _ if host.contains("gitlab") => format!("{origin}/{path}/-/commit/{id}"),
        [.., project, name] if path.starts_with("scm/") || url.port() == Some(7999) => {
            format!("{origin}/projects/{project}/repos/{name}/commits/{id}")
        }
        _ => format!("{origin}/{path}/commit/{id}"),
    })
}

#[test]
fn a_link_is_http_and_has_no_credentials() {
    for (repository, expected) in [
        (
            "https://user:token@github.com/a/b.git",
            "https://github.com/a/b/commit/1f",
        ),
        ("git@gitlab.com:a/b/c.git", "https://gitlab.com/a/b/c/-/commit/1f"),
        (
            "ssh://git@gitea.example:2222/a/b",
            "https://gitea.example/a/b/commit/1f",
        ),
        (
            "http://gitea.example:3000/a/b/",
            "http://gitea.example:3000/a/b/commit/1f",
        ),
        (
            "git@bitbucket.org:a/b.git",
            "https://bitbucket.org/a/b/commits/1f",
        ),
        (
            "https://git.example/scm/a/b.git",
            "https://git.example/projects/a/repos/b/commits/1f",
        ),
        ("https://git.example/a/b?token=x", ""),
        ("javascript://a/b/c", ""),
        ("javascript:a/b", ""),
        ("oci://registry.example/a/b", ""),
        ("file:///a/b", ""),
    ] {
        assert_eq!(url(repository, "1f").unwrap_or_default(), expected);
        assert_eq!(url(repository, "../1f"), None);
    }
}
