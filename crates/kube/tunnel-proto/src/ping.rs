//! Ping payloads, which announce the sender's ping interval so that the hub knows when one is overdue. remotedialer's
//! pings are empty.

use std::time::Duration;

use bytes::Bytes;

/// A ping's payload is this prefix followed by the interval in milliseconds. A payload may have at most 125 bytes (RFC
/// 6455 section 5.5).
const PREFIX: &[u8] = b"every-ms=";

/// Encodes a ping payload that announces `interval`.
pub(crate) fn encode_interval(interval: Duration) -> Bytes {
    let mut payload = PREFIX.to_vec();
    payload.extend_from_slice(interval.as_millis().to_string().as_bytes());
    payload.into()
}

/// Returns the interval that a ping payload announces, if any.
pub(crate) fn parse_interval(payload: &[u8]) -> Option<Duration> {
    let digits = std::str::from_utf8(payload.strip_prefix(PREFIX)?).ok()?;
    digits
        .parse::<u32>()
        .ok()
        .map(|interval| Duration::from_millis(interval.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_valid_intervals() {
        let interval = Duration::from_secs(2);
        assert_eq!(parse_interval(&encode_interval(interval)), Some(interval));
        for other in [
            &b""[..],
            b"every-ms=",
            b"every-ms=-1",
            b"every-ms=1.5",
            b"every-ms=99999999999",
            b"2000",
            &[0xff; 125],
        ] {
            assert_eq!(parse_interval(other), None, "{other:?}");
        }
    }
}
