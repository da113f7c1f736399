//! The further CAs that a hub hands to its agents, such as that of its own certificate or of a proxy in front of it.
//!
//! An administrator keeps them in a ConfigMap. The controllers append them to the CA in each registration request, which
//! agents of every release follow, and agents report those that they have.

use machinery::json::{entries, text};
use serde_json::{Value, json};

use crate::clusters::ManagedCluster;
use crate::entry::Digest;
use crate::secret;

/// The ConfigMap in the system namespace. Each of its keys holds PEM.
pub const CONFIG_MAP: &str = "tombolo-agent-cas";
/// Separates the hub's own CA from the further ones. PEM parsers skip it.
const SEPARATOR: &str = "\n# tombolo-agent-cas\n";
const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// Returns the DER of each certificate in a PEM text, or `None` if one is damaged or there is none.
fn parse(pem: &str) -> Option<Vec<Vec<u8>>> {
    let certificate = |block: &str| {
        let base64 = String::from_iter(block.split_once(END)?.0.split_whitespace());
        let der = secret::decode(&json!(base64))?;
        // A certificate is one SEQUENCE, with a length of one or two bytes.
        let length = match der[..] {
            [0x30, 0x81, low, ..] => 3 + usize::from(low),
            [0x30, 0x82, high, low, ..] => 4 + usize::from(u16::from_be_bytes([high, low])),
            _ => return None,
        };
        (der.len() == length).then_some(der)
    };
    let all: Option<Vec<_>> = pem.split(BEGIN).skip(1).map(certificate).collect();
    all.filter(|it| !it.is_empty())
}

/// Returns the ConfigMap's keys that agents do not get, because they hold no intact certificates.
pub fn invalid_keys(config_map: &Value) -> impl Iterator<Item = &str> {
    let invalid = entries(&config_map["data"]).filter(|it| parse(text(it.1)).is_none());
    invalid.map(|it| it.0.as_str())
}

/// Returns the ConfigMap's [`certificates`].
pub fn pem(config_map: &Value) -> String {
    entries(&config_map["data"])
        .filter_map(|it| certificates(text(it.1)))
        .collect()
}

/// Returns the certificates of a PEM text if they are intact. Anything else in it, such as a private key, is left out.
pub fn certificates(pem: &str) -> Option<String> {
    let block = |der: Vec<u8>| {
        let lines = String::from_iter(der.chunks(48).map(|it| secret::encode(it) + "\n"));
        format!("{BEGIN}\n{lines}{END}\n")
    };
    Some(parse(pem)?.into_iter().map(block).collect())
}

/// Returns the start of each certificate's SHA-256 fingerprint.
pub fn fingerprints(pem: &str) -> Vec<String> {
    let all = parse(pem).unwrap_or_default().into_iter();
    all.map(|it| Digest::from_bytes(&it).hex()[..16].to_owned())
        .collect()
}

/// Appends further CAs to the hub's own. That and the result are in base64, as in a request's status.
pub fn bundle(own: &str, further: &str) -> String {
    match secret::decode(&json!(own)).filter(|_| !further.is_empty()) {
        Some(own) => secret::encode([&own, SEPARATOR.as_bytes(), further.as_bytes()].concat()),
        None => own.to_owned(),
    }
}

/// Splits a decoded [`bundle`] into the hub's own CA and the further ones.
pub fn split(bundle: &[u8]) -> (&[u8], &str) {
    let parts = str::from_utf8(bundle)
        .ok()
        .and_then(|it| it.split_once(SEPARATOR));
    parts.map_or((bundle, ""), |(own, further)| (own.as_bytes(), further))
}

/// Returns whether a cluster's agent has all these [`fingerprints`], or `None` if it is one that does not report them.
pub fn are_trusted(cluster: &Value, fingerprints: &[String]) -> Option<bool> {
    let view = ManagedCluster::view(cluster);
    let is_trusted = |it: &String| view.status().trusted_cas().contains(it);
    view.has_extensions().then(|| fingerprints.iter().all(is_trusted))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(filler: u8) -> String {
        let der = [&[0x30, 0x82, 1, 0][..], &[filler; 256]].concat();
        format!("{BEGIN}\n{}\n{END}\n", secret::encode(der))
    }

    #[test]
    fn only_intact_certificates_reach_agents() {
        let (one, two) = (certificate(1), certificate(2));
        let config_map = json!({"data": {
            "a": format!("\u{feff}subject=CN = one\n{one}-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n").replace('\n', "\r\n"),
            "b": two,
            "cut": certificate(3).replacen("AwMD", "", 1),
            "empty": "",
            "unfinished": certificate(4).replace(END, ""),
        }});
        assert_eq!(
            Vec::from_iter(invalid_keys(&config_map)),
            ["cut", "empty", "unfinished"]
        );
        let further = pem(&config_map);
        assert!(!further.contains("KEY"));
        assert_eq!(fingerprints(&further), fingerprints(&(one + &two)));

        let own = secret::encode("own\n");
        assert_eq!(bundle(&own, ""), own);
        let both = secret::decode(&json!(bundle(&own, &further))).unwrap();
        assert_eq!(split(&both), (&b"own\n"[..], further.as_str()));
    }
}
