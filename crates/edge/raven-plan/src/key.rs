//! A WireGuard public key and its text form.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// A WireGuard public key. As text it is base64, as `wg pubkey` prints it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublicKey(pub [u8; 32]);

impl PublicKey {
    /// Parses 32 bytes in base64; surrounding whitespace is ignored.
    pub fn parse(text: &str) -> Option<Self> {
        STANDARD.decode(text.trim()).ok()?.try_into().ok().map(Self)
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(self.0))
    }
}
