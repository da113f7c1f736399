//! The console, in Chromium and with curl.

mod access;
mod browser;
mod hostile;
mod roots;
mod shared;
mod visitor;

use std::path::Path;
use std::time::Duration;

use e2e::{Browser, Up};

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

/// Checks that the page fits both widths and has run no foreign script.
fn check_page(browser: &Browser, name: &str) {
    if browser.evaluate("document.scripts.length") != 0 {
        browser.await_text("#live", "Live");
    }
    let screenshots = std::env::var_os("TOMBOLO_SCREENSHOTS");
    // The dark scheme has the same layout.
    let views: &[(u32, &str)] = if screenshots.is_some() {
        &[(400, "light"), (1280, "dark"), (1280, "light")]
    } else {
        &[(400, "light"), (1280, "light")]
    };
    for &(width, scheme) in views {
        browser.emulate(width, scheme);
        let overflow = browser.evaluate("document.documentElement.scrollWidth - innerWidth");
        assert!(
            overflow.as_i64().unwrap() <= 0,
            "{name} is {overflow} pixels too wide at {width}"
        );
        if let Some(folder) = &screenshots {
            let file = Path::new(folder).join(format!("{name}-{width}-{scheme}.png"));
            std::fs::write(file, browser.screenshot()).unwrap();
        }
    }
    assert_eq!(
        browser.evaluate("document.querySelectorAll('main img, main script').length"),
        0,
        "{name}"
    );
    assert_eq!(browser.errors(), Vec::<serde_json::Value>::new(), "{name}");
}
