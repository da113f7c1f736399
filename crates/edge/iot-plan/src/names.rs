//! An object's name in EdgeX, and the name of an imported object in Kubernetes.

use data_encoding::HEXLOWER;
use edge_api::device::{NAME_ANNOTATION, NAME_LABEL};
use machinery::{meta, names};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// The maximum length before the hash suffix, within a name's 253 bytes.
const MAX_PREFIX_BYTES: usize = 240;

/// The name of an object in EdgeX: its annotation, else its label, else its own name.
pub fn edgex_name(object: &Value) -> &str {
    [
        meta::annotation(object, NAME_ANNOTATION),
        meta::label(object, NAME_LABEL),
    ]
    .into_iter()
    .flatten()
    .find(|name| !name.is_empty())
    .unwrap_or_else(|| meta::name(object))
}

/// Makes [`edgex_name`] return `name`.
pub(crate) fn set_edgex_name(object: &mut Value, name: &str) {
    if names::validate_label_value(name).is_ok() {
        meta::set_label(object, NAME_LABEL, name);
    } else {
        meta::set_annotation(object, NAME_ANNOTATION, name);
    }
}

/// Returns the Kubernetes name for an imported object. It is the name that YurtIoTDock would choose. If that name is
/// invalid or taken, it is sanitized and a hash is appended.
pub fn object_name(pool: &str, name: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let base_name = format!("{pool}-{name}").to_ascii_lowercase().replace('_', "-");
    if names::is_dns1123_subdomain(&base_name).is_ok() && !is_taken(&base_name) {
        return base_name;
    }
    let words = base_name.split(|letter: char| !letter.is_ascii_alphanumeric());
    let prefix = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
    let hash = Sha256::digest(format!("{pool}/{name}"));
    let hash = HEXLOWER.encode(&hash[..5]);
    format!("{}-{hash}", crate::truncate(&prefix, MAX_PREFIX_BYTES))
}
