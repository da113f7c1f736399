//! Base64 encoding of the bytes in Secrets and in statuses that carry credentials.

use base64::Engine;
use base64::engine::general_purpose::{GeneralPurpose, PAD, STANDARD};
use serde_json::Value;

const LENIENT: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    PAD.with_decode_allow_trailing_bits(true),
);

/// The start of a value that SOPS has encrypted.
pub const SOPS_CIPHERTEXT: &str = "ENC[AES256_GCM,data:";

/// Decodes a value, or returns `None` if it is not a base64 string. Like an API server, it ignores line breaks, which
/// kustomize and `base64` put into long values.
pub fn decode(value: &Value) -> Option<Vec<u8>> {
    let text = value.as_str()?;
    let unwrapped = |_| LENIENT.decode(text.replace(['\r', '\n'], ""));
    LENIENT.decode(text).or_else(unwrapped).ok()
}

/// Returns a non-empty UTF-8 value from a Secret's data.
pub fn text(secret: &Value, key: &str) -> Option<String> {
    String::from_utf8(bytes(secret, key)?).ok()
}

/// Returns a non-empty value from a Secret's data.
pub fn bytes(secret: &Value, key: &str) -> Option<Vec<u8>> {
    decode(&secret["data"][key]).filter(|bytes| !bytes.is_empty())
}

/// Encodes bytes as base64.
pub fn encode(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ignores_missing_empty_and_invalid_values() {
        let secret = json!({"data": {"good": encode("word"), "bytes": "//8=", "wrapped": "d29y\r\nZB==\n", "empty": "", "junk": "?", "number": 1}});
        for (key, as_bytes, as_text) in [
            ("good", Some(b"word".to_vec()), Some("word")),
            ("wrapped", Some(b"word".to_vec()), Some("word")),
            ("bytes", Some(vec![0xff, 0xff]), None),
            ("empty", None, None),
            ("junk", None, None),
            ("number", None, None),
            ("missing", None, None),
        ] {
            assert_eq!(bytes(&secret, key), as_bytes, "{key}");
            assert_eq!(text(&secret, key).as_deref(), as_text, "{key}");
        }
    }
}
