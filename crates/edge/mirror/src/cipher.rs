//! The cipher of `store`'s encryption at rest.

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};

#[derive(Debug)]
pub(crate) struct Cipher(LessSafeKey);

impl Cipher {
    pub(crate) fn new(secret: &[u8]) -> Self {
        let extracted = Salt::new(HKDF_SHA256, b"tombolo store").extract(secret);
        let derived = extracted.expand(&[b"records"], &AES_256_GCM_SIV);
        Self(LessSafeKey::new(derived.expect("HKDF yields 32 bytes").into()))
    }

    pub(crate) fn encrypt(&self, counter: u64, context: &[u8], text: &mut Vec<u8>) {
        self.0
            .seal_in_place_append_tag(nonce(counter), Aad::from(context), text)
            .expect("objects are far shorter than what the cipher takes");
    }

    pub(crate) fn decrypt(&self, counter: u64, context: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
        let mut text = encrypted.to_vec();
        let plain = self
            .0
            .open_in_place(nonce(counter), Aad::from(context), &mut text);
        let length = plain.ok()?.len();
        text.truncate(length);
        Some(text)
    }
}

fn nonce(counter: u64) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[..8].copy_from_slice(&counter.to_le_bytes());
    Nonce::assume_unique_for_key(bytes)
}
