//! Checks the relative links of a Markdown page, and their anchors.

use std::path::{Path, PathBuf};

/// Returns the links in the page at `path` that do not resolve. `read` returns a file's text, and `None` if it does not exist.
pub(super) fn broken<'a>(
    path: &Path,
    page: &'a str,
    read: impl Fn(PathBuf) -> Option<String>,
) -> Vec<&'a str> {
    let resolves = |link: &str| {
        let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
        let target = if file.is_empty() {
            path.to_owned()
        } else {
            path.with_file_name(file)
        };
        read(target).is_some_and(|text| {
            fragment.is_empty() || prose(&text).filter_map(anchor).any(|it| it == fragment)
        })
    };
    prose(page)
        .flat_map(|line| line.split("](").skip(1))
        .filter_map(|rest| Some(rest.split_once(')')?.0))
        .filter(|link| !link.contains(':') && !resolves(link))
        .collect()
}

/// The lines outside fenced code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    page.split("```").step_by(2).flat_map(str::lines)
}

/// The anchor that GitHub gives a line, if it is a heading.
fn anchor(line: &str) -> Option<String> {
    let title = line
        .strip_prefix('#')?
        .trim_start_matches('#')
        .trim()
        .to_lowercase();
    Some(
        title
            .replace(|it: char| !it.is_alphanumeric() && !" -_".contains(it), "")
            .replace(' ', "-"),
    )
}

#[test]
fn finds_missing_files_and_anchors() {
    let page = "## 1. A `node's` Lease\n[a](#1-a-nodes-lease) [b](b/c.md#top) [c](https://example.com) [d](c.md)\n\
                ```sh\n# comment [e](e.md)\n```\n[f](#comment-eemd) [g](b/c.md#end)";
    let read = |path: PathBuf| match path.to_str()? {
        "docs/a.md" => Some(page.to_owned()),
        "docs/b/c.md" => Some("# Top".to_owned()),
        _ => None,
    };
    assert_eq!(
        broken(Path::new("docs/a.md"), page, read),
        ["c.md", "#comment-eemd", "b/c.md#end"]
    );
}
