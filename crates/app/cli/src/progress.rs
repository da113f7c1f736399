//! Shows on standard error that a long step is under way.

use std::io::{IsTerminal as _, Write as _, stderr};
use std::time::Duration;

/// Runs a step. While it lasts, a terminal has a line that is rewritten each second, and a log gets one every ten.
pub(crate) async fn during<T>(describe: impl Fn() -> String, step: impl Future<Output = T>) -> T {
    const ERASE: &str = "\r\x1b[K";
    let (seconds, start, end, last) = if stderr().is_terminal() {
        (1, ERASE, "", ERASE)
    } else {
        (10, "", "\n", "")
    };
    let (mut step, mut closing) = (Box::pin(step), "");
    // A closed standard error cannot be reported anywhere.
    let show = |text: &str| drop(stderr().write_all(text.as_bytes()));
    loop {
        if let Ok(result) = tokio::time::timeout(Duration::from_secs(seconds), &mut step).await {
            show(closing);
            return result;
        }
        show(&format!("{start}{}...{end}", describe()));
        closing = last;
    }
}
