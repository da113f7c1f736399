//! curl with a cookie jar.

use std::path::PathBuf;
use std::process::Command;

use e2e::wait_for;

use super::LIMIT;

pub(super) struct Visitor {
    pub(super) origin: String,
    pub(super) jar: PathBuf,
}

impl Visitor {
    /// The response with its headers. `path` may be a whole URL.
    pub(super) fn request(&self, path: &str, arguments: &[&str]) -> String {
        let url = if path.starts_with('/') {
            format!("{}{path}", self.origin)
        } else {
            path.to_owned()
        };
        let mut curl = Command::new("curl");
        curl.args(["-sik", "--noproxy", "*", "--max-time", "60"])
            .args(arguments);
        curl.arg("-b").arg(&self.jar).arg("-c").arg(&self.jar);
        String::from_utf8(curl.arg(url).output().unwrap().stdout).unwrap()
    }

    pub(super) fn status(&self, path: &str, arguments: &[&str]) -> u16 {
        self.request(path, arguments)
            .split(' ')
            .nth(1)
            .map_or(0, |it| it.parse().unwrap())
    }

    /// Where a URL redirects to.
    pub(super) fn location(&self, path: &str) -> String {
        let response = self.request(path, &[]);
        let header = response
            .lines()
            .find(|it| it.to_lowercase().starts_with("location: "));
        header.unwrap_or_else(|| panic!("{response}"))["location: ".len()..].to_owned()
    }

    pub(super) fn csrf(&self) -> String {
        let page = self.request("/search", &[]);
        let (_, rest) = page.split_once(r#"name="csrf" value=""#).unwrap();
        format!("csrf={}", rest.split('"').next().unwrap())
    }

    /// Waits until a page has a text, and returns the page.
    pub(super) fn await_text(&self, path: &str, text: &str) -> String {
        wait_for(&format!("{text:?} in {path}"), LIMIT, || {
            let page = self.request(path, &[]);
            if page.contains(text) { Ok(page) } else { Err(page) }
        })
    }
}
