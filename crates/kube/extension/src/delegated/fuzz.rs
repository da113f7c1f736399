//! The fuzz target body for `extension-apiserver-authentication`.

use http::{HeaderMap, HeaderName, HeaderValue};
use jiff::Timestamp;
use kube_http::fuzz::apply_edits;
use kube_http::user::Peer;
use rustls_pki_types::CertificateDer;
use serde_json::json;

use super::trust::TrustedCas;

/// Parses an `extension-apiserver-authentication` ConfigMap that is built from lines of edits (see [`apply_edits`]).
///
/// # Panics
/// If forged front proxy headers or an untrusted certificate authenticate a client, or if those headers remain in the
/// request.
pub fn fuzz_trust(bytes: &[u8]) {
    let mut config_map = json!({});
    apply_edits(&mut config_map, &String::from_utf8_lossy(bytes));
    let Ok(trust) = TrustedCas::from_config_map(&config_map) else {
        return;
    };
    let header_names = trust.front_proxy.as_ref().map(|proxy| proxy.headers().clone());
    for chain in [Vec::new(), vec![CertificateDer::from(bytes.to_vec())]] {
        let mut headers = HeaderMap::new();
        if let Some(header_names) = &header_names {
            let extra = header_names
                .extra_prefix
                .iter()
                .map(|prefix| format!("{prefix}scopes"));
            let all = [&header_names.user, &header_names.uid, &header_names.group]
                .into_iter()
                .flatten();
            for name in all.cloned().chain(extra) {
                if let Ok(name) = HeaderName::try_from(name) {
                    headers.insert(name, HeaderValue::from_static("root"));
                }
            }
        }
        let peer = Peer {
            certificates: chain.into(),
            ..Peer::default()
        };
        let user = trust.user(&peer, &mut headers, Timestamp::UNIX_EPOCH);
        assert!(!matches!(user, Ok(Some(_))), "{user:?}");
        if header_names
            .as_ref()
            .is_some_and(|header_names| header_names.extra_prefix.iter().all(|prefix| !prefix.is_empty()))
        {
            assert!(headers.is_empty(), "{headers:?}");
        }
    }
}
