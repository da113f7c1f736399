//! Prompts before a command deletes data in member clusters. The caller determines what would be deleted.

use std::fs::File;
use std::io::{BufRead, BufReader, IsTerminal as _, Write, stderr, stdin, stdout};

use crate::{Error, Source};
use fleet_client::sanitize;

/// Whether a command asks before it deletes data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Confirm {
    /// No prompt, because the command runs in a script.
    #[default]
    Skip,
    /// No prompt, because `--yes` was given.
    Yes,
    /// Prompt on the terminal.
    Ask,
}

impl Confirm {
    /// Returns [`Self::Ask`] if a user can answer. With `-f -`, standard input is the file, so other streams are
    /// checked.
    pub fn on_terminal(sources: &[Source]) -> Self {
        let can_answer = if sources.contains(&Source::Stdin) {
            stdout().is_terminal() && File::open("/dev/tty").is_ok()
        } else {
            stdin().is_terminal()
        };
        if can_answer && stderr().is_terminal() {
            Self::Ask
        } else {
            Self::Skip
        }
    }

    /// Lists the items under the heading and asks whether to continue, unless there are none.
    ///
    /// # Errors
    /// [`Error::Failed`] for any answer but yes.
    pub(crate) fn ask(self, heading: &str, items: &[String]) -> Result<(), Error> {
        if self != Self::Ask || items.is_empty() {
            return Ok(());
        }
        if stdin().is_terminal() {
            return prompt(heading, items, &mut stdin().lock(), &mut stderr());
        }
        let terminal = File::open("/dev/tty").map_err(crate::objects::read_error("/dev/tty".as_ref()))?;
        prompt(heading, items, &mut BufReader::new(terminal), &mut stderr())
    }
}

fn prompt(
    heading: &str,
    items: &[String],
    input: &mut dyn BufRead,
    out: &mut dyn Write,
) -> Result<(), Error> {
    writeln!(out, "{heading}")?;
    for item in items {
        writeln!(out, "  {}", sanitize(item))?;
    }
    write!(out, "Continue? [y/N] ")?;
    out.flush()?;
    let mut answer = String::new();
    if input.read_line(&mut answer).is_ok() && matches!(&*answer.trim().to_lowercase(), "y" | "yes") {
        return Ok(());
    }
    Err(Error::Failed("cancelled; nothing was changed".into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_yes_continues() {
        for (answer, continues) in [
            ("y\n", true),
            (" YES \r\n", true),
            ("\n", false),
            ("", false),
            ("no\n", false),
            ("yesterday\n", false),
        ] {
            let mut out = Vec::new();
            let outcome = prompt("Deletes:", &["a\u{1b}".into()], &mut answer.as_bytes(), &mut out);
            assert_eq!(outcome.is_ok(), continues, "{answer:?}");
            assert_eq!(out, b"Deletes:\n  a^[\nContinue? [y/N] ");
        }
    }
}
