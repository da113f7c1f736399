//! Chromium, driven through `chromedriver`'s WebDriver protocol.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::{Process, free_ports, wait_for};

/// WebDriver's code of the Enter key.
pub const ENTER: &str = "\u{e007}";
const LIMIT: Duration = Duration::from_secs(120);

/// A headless browser that resolves no name, so it reaches only loopback.
#[derive(Debug)]
pub struct Browser {
    session: String,
    _driver: Process,
}

fn call(method: &str, url: &str, body: &Value) -> Result<Value, String> {
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--noproxy", "*", "--max-time", "120", "-X", method, url]);
    if method == "POST" {
        curl.args(["--data-raw", &body.to_string()]);
    }
    let output = curl.output().map_err(|error| format!("curl: {error}"))?;
    let mut response: Value =
        serde_json::from_slice(&output.stdout).map_err(|_| format!("{url}: {output:?}"))?;
    match response["value"].take() {
        failure if failure["error"].is_string() => Err(format!("{url} {body}: {}", failure["message"])),
        value => Ok(value),
    }
}

impl Browser {
    /// Starts one, or says why the test is skipped.
    ///
    /// # Panics
    /// When it does not start.
    pub fn start(folder: &Path) -> Option<Self> {
        if Command::new("chromedriver").arg("--version").output().is_err() {
            testkit::skip("needs Debian's chromium and chromium-driver");
            return None;
        }
        let port = free_ports();
        let driver = Process::start(
            "chromedriver",
            Command::new("chromedriver").arg(format!("--port={port}")),
            folder,
        );
        let url = format!("http://127.0.0.1:{port}");
        wait_for("chromedriver", LIMIT, || {
            call("GET", &format!("{url}/status"), &Value::Null)
        });
        let arguments = [
            "--headless=new",
            "--no-sandbox",
            "--disable-dev-shm-usage",
            "--disable-gpu",
            "--no-proxy-server",
            "--disable-background-networking",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
            &format!("--user-data-dir={}", folder.join("chromium").display()),
        ];
        let options = json!({"acceptInsecureCerts": true, "goog:chromeOptions": {"args": arguments}, "goog:loggingPrefs": {"browser": "WARNING"}});
        let created = call(
            "POST",
            &format!("{url}/session"),
            &json!({"capabilities": {"alwaysMatch": options}}),
        );
        let created = created.unwrap_or_else(|why| panic!("{why}"));
        let session = format!(
            "{url}/session/{}",
            created["sessionId"].as_str().expect("a session id")
        );
        Some(Self {
            session,
            _driver: driver,
        })
    }

    fn try_post(&self, path: &str, body: &Value) -> Result<Value, String> {
        call("POST", &format!("{}/{path}", self.session), body)
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        self.try_post(path, body).unwrap_or_else(|why| panic!("{why}"))
    }

    fn devtools(&self, command: &str, parameters: &Value) -> Value {
        self.post("goog/cdp/execute", &json!({"cmd": command, "params": parameters}))
    }

    pub fn open(&self, url: &str) {
        self.post("url", &json!({"url": url}));
    }

    /// The value of a JavaScript expression in the page.
    pub fn evaluate(&self, expression: &str) -> Value {
        self.post(
            "execute/sync",
            &json!({"script": format!("return {expression}"), "args": []}),
        )
    }

    /// Waits until an element that matches a CSS selector shows this text.
    pub fn await_text(&self, selector: &str, text: &str) {
        let script = "return [[...document.querySelectorAll(arguments[0])].some(it => it.innerText.includes(arguments[1])), \
                      document.body.innerText]";
        wait_for(&format!("{text:?} in {selector}"), LIMIT, || {
            let found = self.try_post(
                "execute/sync",
                &json!({"script": script, "args": [selector, text]}),
            )?;
            (found[0] == true)
                .then_some(())
                .ok_or_else(|| found[1].as_str().unwrap_or_default().to_owned())
        });
    }

    /// Follows the first link that has this text in it. A click by position would miss if a live update moved the link.
    pub fn follow(&self, text: &str) {
        let script = "const link = [...document.links].find(it => it.innerText?.includes(arguments[0])); \
                      link?.click(); return link ? null : document.body.innerText";
        wait_for(&format!("a link with {text:?}"), LIMIT, || {
            let page = self.try_post("execute/sync", &json!({"script": script, "args": [text]}))?;
            page.as_str().map_or(Ok(()), |it| Err(it.to_owned()))
        });
    }

    /// Focuses the first element that matches, once there is one, and presses keys. A live update may replace it
    /// meanwhile.
    pub fn press(&self, selector: &str, keys: &str) {
        wait_for(&format!("keys on {selector}"), LIMIT, || {
            let element = self.try_post("element", &json!({"using": "css selector", "value": selector}))?;
            let id = element
                .as_object()
                .and_then(|it| it.values().next()?.as_str())
                .ok_or("no element")?;
            self.try_post(&format!("element/{id}/value"), &json!({"text": keys}))
        });
    }

    /// Sets the width of the window, and the `light` or `dark` color scheme.
    pub fn emulate(&self, width: u32, scheme: &str) {
        let metrics = json!({"width": width, "height": 400, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", &metrics);
        self.devtools(
            "Emulation.setEmulatedMedia",
            &json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]}),
        );
    }

    /// The page as a PNG, up to a height of 2,400 pixels.
    ///
    /// # Panics
    /// When the browser returns none.
    pub fn screenshot(&self) -> Vec<u8> {
        let clip = self.evaluate(
            "({x: 0, y: 0, scale: 1.5, width: innerWidth, height: Math.min(2400, document.body.scrollHeight)})",
        );
        let image = self.devtools(
            "Page.captureScreenshot",
            &json!({"clip": clip, "captureBeyondViewport": true}),
        );
        STANDARD
            .decode(image["data"].as_str().expect("an image"))
            .expect("base64")
    }

    /// Script errors and violations of the Content-Security-Policy since the last call.
    pub fn errors(&self) -> Vec<Value> {
        let log = self.post("se/log", &json!({"type": "browser"}));
        let entries = log.as_array().into_iter().flatten();
        entries.filter(|it| it["source"] != "network").cloned().collect()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // This ends Chromium, which would outlive its driver.
        call("DELETE", &self.session, &Value::Null).ok();
    }
}
