//! The parameter `format`, which makes a count a Prometheus scrape.

use machinery::ApiError;

use crate::invalid_parameter;
use crate::parameters::first_value;

/// The maximum number of counts in one scrape.
pub const MAX_SERIES: usize = 10_000;

/// The form of a response.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// A Kubernetes object, in the encoding that the client accepts.
    #[default]
    Object,
    /// Counts as gauges. A scrape outlives the kinds and clusters that it names, so their absence is not an error.
    Prometheus,
}

impl Format {
    /// Reads the format of a request.
    ///
    /// # Errors
    /// 400 for an unknown format, and for `prometheus` without `countBy`.
    pub fn parse(parameters: &[(String, String)]) -> Result<Self, ApiError> {
        match (
            first_value(parameters, "format"),
            first_value(parameters, "countBy"),
        ) {
            (None, _) => Ok(Self::Object),
            (Some("prometheus"), Some(_)) => Ok(Self::Prometheus),
            (Some(text), _) => Err(invalid_parameter(
                "format",
                text,
                "expected prometheus, together with countBy",
            )),
        }
    }
}
