//! Checksums, AES and random bytes. Key generation and password hashing are disabled.

use aws_lc_rs::cipher::{
    AES_256, DecryptingKey, DecryptionContext, EncryptingKey, EncryptionContext, UnboundCipherKey,
};
use aws_lc_rs::digest;
use aws_lc_rs::error::Unspecified;
use data_encoding::{BASE64, HEXLOWER};

use super::encoding::decode_base64;
use super::{Call, FunctionSpec, string};
use crate::runtime::Result;
use crate::text::check_string_length;
use crate::value::Value;

/// Each entry is the space-separated names, the signature and the implementation. A signature has one letter per
/// parameter: `a` any, `i` int, `s` string. A final `*` makes the last parameter variadic.
pub(super) const FUNCTIONS: &[FunctionSpec] = &[
    ("sha1sum", "s", |call| {
        checksum(call, &digest::SHA1_FOR_LEGACY_USE_ONLY)
    }),
    ("sha256sum", "s", |call| checksum(call, &digest::SHA256)),
    ("sha512sum", "s", |call| checksum(call, &digest::SHA512)),
    ("adler32sum", "s", |call| {
        let add = |(a, b): (u32, u32), byte: &u8| {
            (
                (a + u32::from(*byte)) % 65_521,
                (b + a + u32::from(*byte)) % 65_521,
            )
        };
        let (low, high) = call.bytes_arg(0).iter().fold((1, 0), add);
        string((high << 16 | low).to_string())
    }),
    ("randBytes", "i", |call| {
        check_string_length(call.count_arg(0)?)?;
        let mut bytes = vec![0; call.count_arg(0)?];
        (call.runtime.inputs.random)(&mut bytes);
        string(BASE64.encode(&bytes))
    }),
    ("uuidv4", "", |call| {
        let mut bytes = random_block(call);
        (bytes[6], bytes[8]) = (bytes[6] & 0x0f | 0x40, bytes[8] & 0x3f | 0x80);
        string(
            [0..4, 4..6, 6..8, 8..10, 10..16]
                .map(|part| HEXLOWER.encode(&bytes[part]))
                .join("-"),
        )
    }),
    ("encryptAES", "ss", |call| match &**call.bytes_arg(1) {
        [] => string(""),
        plaintext => string(BASE64.encode(
            &encrypt(call.bytes_arg(0), random_block(call), plaintext).map_err(|_| "encryption failed")?,
        )),
    }),
    ("decryptAES", "ss", |call| match &**call.bytes_arg(1) {
        [] => string(""),
        encoded => {
            let ciphertext = decode_base64(encoded).map_err(|_| "the ciphertext is not base64")?;
            string(
                decrypt(call.bytes_arg(0), ciphertext)
                    .ok_or("the ciphertext is damaged or the password is wrong")?,
            )
        }
    }),
    (
        "genPrivateKey buildCustomCert genCA genCAWithKey genSelfSignedCert genSelfSignedCertWithKey genSignedCert \
         genSignedCertWithKey",
        "a*",
        |_| Err("disabled: templates cannot generate keys or certificates".into()),
    ),
    ("bcrypt htpasswd derivePassword", "a*", |_| {
        Err("disabled: templates cannot hash passwords".into())
    }),
];

const AES_BLOCK_BYTES: usize = 16;

fn checksum(call: &Call<'_>, algorithm: &'static digest::Algorithm) -> Result<Value> {
    string(HEXLOWER.encode(digest::digest(algorithm, call.bytes_arg(0)).as_ref()))
}

fn random_block(call: &Call<'_>) -> [u8; AES_BLOCK_BYTES] {
    let mut bytes = [0; AES_BLOCK_BYTES];
    (call.runtime.inputs.random)(&mut bytes);
    bytes
}

/// Sprig's key is the password itself, truncated or zero-padded.
fn key_from_password(password: &[u8]) -> std::result::Result<UnboundCipherKey, Unspecified> {
    let key: [u8; 32] = std::array::from_fn(|at| password.get(at).copied().unwrap_or(0));
    UnboundCipherKey::new(&AES_256, &key)
}

/// The IV, then AES-256-CBC of the text with PKCS #7 padding.
fn encrypt(
    password: &[u8],
    iv: [u8; AES_BLOCK_BYTES],
    plaintext: &[u8],
) -> std::result::Result<Vec<u8>, Unspecified> {
    let padding = AES_BLOCK_BYTES - plaintext.len() % AES_BLOCK_BYTES;
    let mut ciphertext = [&iv, plaintext, &vec![padding as u8; padding]].concat();
    EncryptingKey::cbc(key_from_password(password)?)?.less_safe_encrypt(
        &mut ciphertext[AES_BLOCK_BYTES..],
        EncryptionContext::Iv128(iv.into()),
    )?;
    Ok(ciphertext)
}

fn decrypt(password: &[u8], mut ciphertext: Vec<u8>) -> Option<Vec<u8>> {
    let (iv, body) = ciphertext.split_first_chunk_mut::<AES_BLOCK_BYTES>()?;
    let key = DecryptingKey::cbc(key_from_password(password).ok()?).ok()?;
    let plaintext = key.decrypt(body, DecryptionContext::Iv128((*iv).into())).ok()?;
    Some(plaintext[..plaintext.len().checked_sub(usize::from(*plaintext.last()?))?].to_vec())
}
