//! The console, in Chromium and with curl.

mod access;
mod browser;
mod hostile;

use std::time::Duration;

use e2e::Up;

const LIMIT: Duration = Duration::from_secs(120);

/// The login URL in a program's output, and the console's origin.
fn login_in(output: &str) -> Result<(String, String), String> {
    let url = output.split_whitespace().find(|it| it.contains("/login?token="));
    let url = url.ok_or_else(|| output.to_owned())?;
    Ok((url.to_owned(), url.split("/login").next().unwrap().to_owned()))
}

/// Runs `tombolo apply` on a text.
fn apply(up: &Up, text: &str, flags: &[&str]) {
    let file = up.folder.path().join("app.yaml");
    std::fs::write(&file, text).unwrap();
    up.ours(&[&["apply", "-f", file.to_str().unwrap()], flags].concat());
}
