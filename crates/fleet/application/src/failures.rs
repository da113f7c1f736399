//! Collects the errors of an operation over many objects. As with kubectl, one failure does not block the others.

/// An error that can stand for several.
pub trait Collect: std::error::Error + Sized + 'static {
    /// Whether there is no point in going on to the next object, because nobody follows the operation.
    fn is_fatal(&self) -> bool;

    fn several(errors: Vec<Self>) -> Self;

    /// Formats each error with its causes on its own line. The caller prints the prefix of the first line.
    fn lines(errors: &[Self]) -> String {
        let line = |error: &Self| runtime::Chain(error).to_string();
        errors.iter().map(line).collect::<Vec<_>>().join("\nerror: ")
    }
}

/// The errors so far.
#[derive(Debug)]
pub struct Failures<E>(Vec<E>);

impl<E> Default for Failures<E> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<E: Collect> Failures<E> {
    /// Records the result for one object.
    ///
    /// # Errors
    /// Returns a fatal error immediately.
    pub fn record(&mut self, outcome: Result<(), E>) -> Result<(), E> {
        match outcome {
            Ok(()) => {}
            Err(error) if error.is_fatal() => return Err(error),
            Err(error) => self.0.push(error),
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the combined result.
    ///
    /// # Errors
    /// If any object failed.
    pub fn finish(mut self) -> Result<(), E> {
        match self.0.len() {
            0 => Ok(()),
            1 => Err(self.0.remove(0)),
            _ => Err(E::several(self.0)),
        }
    }
}
