//! Wraps standard output, and decides what a command does when writing to it fails.

use std::io::{self, ErrorKind, Write};

use crate::run::Failure;

/// What a command does once its output can no longer be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnWriteError {
    /// It stops. The command only reads, and a reader that closes the pipe, as `| head` does, has seen enough.
    Stop,
    /// It runs to completion without output and keeps its result, because it changes something or its exit code is
    /// meaningful.
    Continue,
    /// Like `Continue`, but exit code 1 reports a finding, such as differences, so a write error exits with 2.
    ContinueReservingCode1,
    /// It stops and fails, because the output is its purpose and cannot be produced again.
    Fail,
}

impl OnWriteError {
    fn continues(self) -> bool {
        matches!(self, Self::Continue | Self::ContinueReservingCode1)
    }
}

/// An output that remembers its first write error.
#[derive(Debug)]
pub(crate) struct CommandOutput<W> {
    inner: W,
    on_error: OnWriteError,
    write_error: Option<ErrorKind>,
}

impl<W: Write> CommandOutput<W> {
    pub(crate) fn new(inner: W, on_error: OnWriteError) -> Self {
        Self {
            inner,
            on_error,
            write_error: None,
        }
    }

    /// Flushes the output, and combines the command's result with any write error.
    pub(crate) fn finish(mut self, outcome: Result<(), Failure>) -> Result<(), Failure> {
        let flushed = self.flush();
        match (self.write_error, self.on_error) {
            (Some(ErrorKind::BrokenPipe), OnWriteError::Stop) => Ok(()),
            (Some(ErrorKind::BrokenPipe), OnWriteError::Continue | OnWriteError::ContinueReservingCode1)
            | (None, _) => outcome,
            (Some(kind), on_error) => {
                outcome?;
                let error = flushed.err().unwrap_or_else(|| io::Error::from(kind));
                let failure = Failure::from(anyhow::Error::new(error).context("cannot write the output"));
                Err(if on_error == OnWriteError::ContinueReservingCode1 {
                    failure.with_code_2()
                } else {
                    failure
                })
            }
        }
    }

    fn handle<T>(&mut self, outcome: io::Result<T>, fallback: T) -> io::Result<T> {
        match outcome {
            Err(error) if error.kind() != ErrorKind::Interrupted => {
                self.write_error.get_or_insert(error.kind());
                match self.on_error {
                    OnWriteError::Continue | OnWriteError::ContinueReservingCode1 => Ok(fallback),
                    OnWriteError::Stop | OnWriteError::Fail => Err(error),
                }
            }
            outcome => outcome,
        }
    }
}

impl<W: Write> Write for CommandOutput<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.write_error.is_some() && self.on_error.continues() {
            return Ok(bytes.len());
        }
        let written = self.inner.write(bytes);
        self.handle(written, bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.write_error.is_some() && self.on_error.continues() {
            return Ok(());
        }
        let flushed = self.inner.flush();
        self.handle(flushed, ())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An output that accepts a number of writes and then fails.
    struct FailingWriter(usize, ErrorKind);

    impl Write for FailingWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 = self.0.checked_sub(1).ok_or(self.1)?;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Runs a command that does three steps, prints after each, and exits with `code`. Returns the number of steps
    /// done, the exit code, and whether there is an error message.
    fn run(on_error: OnWriteError, lines: usize, write_error: ErrorKind, code: u8) -> (usize, u8, bool) {
        let mut out = CommandOutput::new(FailingWriter(lines, write_error), on_error);
        let mut done = 0;
        let outcome = (0..3).try_for_each(|_| {
            done += 1;
            out.write_all(b"done\n")
        });
        let outcome = match outcome {
            Err(error) => Err(Failure::from(anyhow::Error::new(error))),
            Ok(()) if code == 0 => Ok(()),
            Ok(()) => Err(Failure { error: None, code }),
        };
        match out.finish(outcome) {
            Ok(()) => (done, 0, false),
            Err(failure) => (done, failure.code, failure.error.is_some()),
        }
    }

    #[test]
    fn a_closed_output_stops_only_reading_commands_and_keeps_exit_codes() {
        let (closed, full) = (ErrorKind::BrokenPipe, ErrorKind::StorageFull);
        for (on_error, lines, write_error, code, expected) in [
            (OnWriteError::Stop, 3, closed, 0, (3, 0, false)),
            (OnWriteError::Stop, 3, closed, 1, (3, 1, false)),
            (OnWriteError::Stop, 1, closed, 0, (2, 0, false)),
            (OnWriteError::Stop, 1, full, 0, (2, 1, true)),
            (OnWriteError::Continue, 3, closed, 1, (3, 1, false)),
            (OnWriteError::Continue, 1, closed, 0, (3, 0, false)),
            (OnWriteError::Continue, 1, closed, 1, (3, 1, false)),
            (OnWriteError::Continue, 1, full, 0, (3, 1, true)),
            (OnWriteError::Continue, 1, full, 3, (3, 3, false)),
            (OnWriteError::ContinueReservingCode1, 1, closed, 1, (3, 1, false)),
            (OnWriteError::ContinueReservingCode1, 1, full, 0, (3, 2, true)),
            (OnWriteError::ContinueReservingCode1, 1, full, 1, (3, 1, false)),
            (OnWriteError::Fail, 3, closed, 0, (3, 0, false)),
            (OnWriteError::Fail, 1, closed, 0, (2, 1, true)),
            (OnWriteError::Fail, 1, full, 0, (2, 1, true)),
        ] {
            let found = run(on_error, lines, write_error, code);
            assert_eq!(
                found, expected,
                "{on_error:?}, {lines} lines, {write_error:?}, code {code}"
            );
        }
    }
}
