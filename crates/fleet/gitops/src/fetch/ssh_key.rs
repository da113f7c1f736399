//! Converts the Ed25519 key of `flux create secret git`, which is in PKCS #8, for the OpenSSH versions that cannot load it.

use aws_lc_rs::encoding::AsBigEndian as _;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use pem::{EncodeConfig, LineEnding, Pem};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject as _;

const ALGORITHM: &[u8] = b"ssh-ed25519";

/// Encodes strings of the SSH protocol.
fn strings(all: &[&[u8]]) -> Vec<u8> {
    let encode = |it: &&[u8]| [&u32::try_from(it.len()).unwrap_or(u32::MAX).to_be_bytes(), *it].concat();
    all.iter().flat_map(encode).collect()
}

/// Returns the key in OpenSSH's own format (`PROTOCOL.key`), or `None` if it is another kind of key.
pub(crate) fn to_openssh(pem: &str) -> Option<String> {
    let der = PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).ok()?;
    let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der.secret_pkcs8_der()).ok()?;
    let (public, seed) = (pair.public_key().as_ref(), pair.seed().ok()?.as_be_bytes().ok()?);
    // Two equal check numbers, the key and an empty comment, padded to the block size.
    let mut private = [
        &[0; 8][..],
        &strings(&[ALGORITHM, public, &[seed.as_ref(), public].concat(), b""]),
    ]
    .concat();
    private.extend((1..8).take(private.len().next_multiple_of(8) - private.len()));
    let parts = [
        &b"openssh-key-v1\0"[..],
        &strings(&[b"none", b"none", b""]),
        &1_u32.to_be_bytes(),
        &strings(&[&strings(&[ALGORITHM, public]), &private]),
    ];
    let key = Pem::new("OPENSSH PRIVATE KEY", parts.concat());
    let text = pem::encode_config(&key, EncodeConfig::new().set_line_ending(LineEnding::LF));
    Some(text.trim_end().to_owned())
}
