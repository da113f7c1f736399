//! The errors of commands, worded for the user.

use std::path::PathBuf;

use application::failures::Collect;

/// The reason that a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The command line is invalid; exit code 2.
    #[error("{0}")]
    Usage(String),
    /// A file cannot be read.
    #[error("cannot read {path:?}")]
    Read {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// A file is not the YAML or JSON of Kubernetes objects.
    #[error(transparent)]
    Parse(#[from] application::manifest::ParseError),
    /// Something that a command needs does not exist (yet).
    #[error("{0}")]
    Missing(String),
    /// The operation that a command ran or followed failed.
    #[error("{0}")]
    Failed(String),
    /// The hub, or an object on it, cannot be reached.
    #[error(transparent)]
    Client(fleet_client::Error),
    /// The output cannot be written.
    #[error("cannot write the output")]
    Output(#[from] std::io::Error),
    /// Several objects failed; each is reported on its own line.
    #[error("{}", Self::lines(.0))]
    Several(Vec<Self>),
    /// `diff` found differences; exit code 1, with no message.
    #[error("there are differences")]
    Differs,
}

impl From<fleet_client::Error> for Error {
    fn from(error: fleet_client::Error) -> Self {
        if let fleet_client::Error::Usage(message) = error {
            Self::Usage(message)
        } else if let fleet_client::Error::Missing(message) = error {
            Self::Missing(message)
        } else {
            Self::Client(error)
        }
    }
}

impl From<application::Error> for Error {
    fn from(error: application::Error) -> Self {
        use application::{Error as Inner, ErrorKind};
        #[expect(clippy::wildcard_enum_match_arm, reason = "the other errors have a kind")]
        match error {
            Inner::Client(error) => error.into(),
            Inner::Object(it) => it.error.into(),
            Inner::Several(errors) => Self::Several(errors.into_iter().map(Self::from).collect()),
            // The terminal's own error comes back as it was.
            Inner::Observer(error) => error
                .downcast()
                .map_or_else(|other| Self::Failed(other.to_string()), |own| *own),
            error => match (error.kind(), crate::messages::message(&error)) {
                (Some(ErrorKind::Usage), message) => Self::Usage(message),
                (Some(ErrorKind::Missing), message) => Self::Missing(message),
                (Some(ErrorKind::Failed) | None, message) => Self::Failed(message),
            },
        }
    }
}

/// They quote a repository, which must not control the terminal.
impl From<adoption::Findings> for Error {
    fn from(findings: adoption::Findings) -> Self {
        Self::Failed(Vec::from_iter(findings.to_string().lines().map(fleet_client::sanitize)).join("\n"))
    }
}

impl Collect for Error {
    fn is_fatal(&self) -> bool {
        matches!(self, Self::Output(_))
    }

    fn several(errors: Vec<Self>) -> Self {
        Self::Several(errors)
    }
}

pub(crate) type Failures = application::failures::Failures<Error>;

impl Error {
    pub(crate) fn hub(context: impl Into<String>) -> impl FnOnce(k8s_client::Error) -> Self {
        let context = context.into();
        move |source| Self::Client(fleet_client::Error::Hub { context, source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collects_failures_and_continues() {
        let missing = |name: &str| Err(Error::Missing(format!("{name} is not there")));
        let mut failures = Failures::default();
        for outcome in [missing("a"), Ok(()), missing("b")] {
            failures.record(outcome).expect("not fatal");
        }
        let message = failures.finish().expect_err("two failed").to_string();
        assert_eq!(message, "a is not there\nerror: b is not there");

        let mut failures = Failures::default();
        failures.record(missing("a")).expect("not fatal");
        assert_eq!(
            failures.finish().expect_err("one failed").to_string(),
            "a is not there"
        );
        Failures::default().finish().expect("nothing failed");
    }

    #[test]
    fn stops_when_the_output_is_closed() {
        let closed = std::io::Error::from(std::io::ErrorKind::BrokenPipe);
        let outcome = Failures::default().record(Err(Error::Output(closed)));
        assert!(matches!(outcome, Err(Error::Output(_))));
    }
}
