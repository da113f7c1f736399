//! The PKI files, `NAME.key` and `NAME.crt`. Each is written atomically and the key comes first, so after a crash
//! between the two writes, a new certificate is issued for the same key.

use std::io;

use clock::Env;
use clock::disk::{Disk, is_full};
use jiff::{SignedDuration, Timestamp};
use rcgen::KeyPair;

use super::issue::{
    CertificateAuthority, Identity, LeafSubject, issued_at, matches_key, new_key, not_after, parse_key,
    with_certificate,
};
use super::{LEAF_LIFETIME, LEAF_RENEWAL, Phase, PkiError, Secret};

/// The base name of the files of the CA that a rotation introduces.
pub(super) const NEXT_CA_NAME: &str = "ca-next";
/// The certificate of the CA that a rotation has replaced.
const PREVIOUS_CA_FILE: &str = "ca-previous.crt";

/// The key that signs service-account tokens.
pub(super) const SERVICE_ACCOUNT_KEY_FILE: &str = "sa.key";

fn file_error(file: &str) -> impl FnOnce(io::Error) -> PkiError + '_ {
    move |source| PkiError::File {
        file: file.to_owned(),
        source,
    }
}

fn read(disk: &dyn Disk, file: &str) -> Result<Option<String>, PkiError> {
    match disk.read(file) {
        Ok(bytes) => String::from_utf8(bytes)
            .map(Some)
            .map_err(|error| PkiError::Corrupt {
                file: file.to_owned(),
                why: error.to_string(),
            }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(file_error(file)(error)),
    }
}

/// Writes a file atomically: to a temporary name, synced, then renamed.
fn write(disk: &dyn Disk, file: &str, text: &str) -> Result<(), PkiError> {
    let temporary = format!("{file}.new");
    let save = || {
        let mut handle = disk.create(&temporary)?;
        handle.write_at(0, text.as_bytes())?;
        handle.sync()?;
        drop(handle);
        disk.rename(&temporary, file)?;
        disk.sync_directory()
    };
    let saved = save();
    if saved.as_ref().is_err_and(is_full) {
        // Report the original error.
        disk.remove(&temporary).ok();
    }
    saved.map_err(file_error(file))
}

/// Writes a certificate. A full disk is not an error when the certificate is a renewal: the process uses it from
/// memory. This is safe because its key is already stored, so the next load issues a certificate for the same key.
fn write_certificate(disk: &dyn Disk, file: &str, pem: &str) -> Result<(), PkiError> {
    match write(disk, file, pem) {
        Err(PkiError::File { source, .. }) if is_full(&source) && disk.read(file).is_ok() => {
            tracing::warn!(
                file,
                "no disk space for a renewed certificate: keeping it in memory"
            );
            Ok(())
        }
        written => written,
    }
}

fn load_key(disk: &dyn Disk, file: &str) -> Result<Option<KeyPair>, PkiError> {
    let Some(pem) = read(disk, file)? else {
        return Ok(None);
    };
    parse_key(&pem).map(Some).map_err(|error| PkiError::Corrupt {
        file: file.to_owned(),
        why: error.to_string(),
    })
}

pub(super) fn load_or_create_key(disk: &dyn Disk, file: &str) -> Result<Secret, PkiError> {
    if let Some(pem) = read(disk, file)? {
        // Leave the format check to the code that uses the key, because an operator may have supplied an RSA key in
        // PKCS #8.
        return Ok(Secret::new(pem));
    }
    let pem = new_key()?.serialize_pem();
    write(disk, file, &pem)?;
    Ok(Secret::new(pem))
}

/// Returns the numbers and names of the `sa-retired-N.key` files.
fn retired_key_files(disk: &dyn Disk) -> Result<impl Iterator<Item = (u32, String)>, PkiError> {
    let number = |file: &str| {
        file.strip_prefix("sa-retired-")?
            .strip_suffix(".key")?
            .parse()
            .ok()
    };
    let files = disk.list().map_err(file_error("."))?;
    Ok(files
        .into_iter()
        .filter_map(move |file| Some((number(&file)?, file))))
}

/// Returns the keys that previously signed service account tokens.
pub(super) fn retired_keys(disk: &dyn Disk) -> Result<Vec<Secret>, PkiError> {
    retired_key_files(disk)?
        .map(|(_, file)| load_or_create_key(disk, &file))
        .collect()
}

/// Atomically renames the signing key to the next retired key file.
pub(super) fn retire_key(disk: &dyn Disk) -> Result<String, PkiError> {
    let last = retired_key_files(disk)?
        .max()
        .map_or(0, |(number, _)| u64::from(number));
    let file = format!("sa-retired-{}.key", last + 1);
    disk.rename(SERVICE_ACCOUNT_KEY_FILE, &file)
        .and_then(|()| disk.sync_directory())
        .map_err(file_error(SERVICE_ACCOUNT_KEY_FILE))?;
    Ok(file)
}

/// Returns the PEM bundle of trusted CAs and the rotation phase.
pub(super) fn trust_bundle(disk: &dyn Disk, ca: &CertificateAuthority) -> Result<(String, Phase), PkiError> {
    let current = ca.certificate_pem();
    let issue_time = |file: &str, pem: &str| {
        with_certificate(pem, issued_at).map_err(|error| PkiError::Corrupt {
            file: file.to_owned(),
            why: error.to_string(),
        })
    };
    let next = format!("{NEXT_CA_NAME}.crt");
    if let Some(pem) = read(disk, &next)? {
        let since = issue_time(&next, &pem)?;
        return Ok((format!("{current}{pem}"), Phase::Announced { since }));
    }
    if let Some(pem) = read(disk, PREVIOUS_CA_FILE)? {
        issue_time(PREVIOUS_CA_FILE, &pem)?;
        let since = issue_time("ca.crt", current)?;
        return Ok((format!("{current}{pem}"), Phase::Promoted { since }));
    }
    let expires = ca.not_after();
    Ok((current.to_owned(), Phase::Single { expires }))
}

/// Replaces the signing CA with the next CA in three steps: saves the current certificate as the previous one, renames
/// the next CA's key, and renames its certificate. Each step is durable before the next one starts. After a crash,
/// [`finish_promotion`] performs the last step.
pub(super) fn promote_next(disk: &dyn Disk, ca: &CertificateAuthority) -> Result<(), PkiError> {
    write(disk, PREVIOUS_CA_FILE, ca.certificate_pem())?;
    let key = format!("{NEXT_CA_NAME}.key");
    disk.rename(&key, "ca.key")
        .and_then(|()| disk.sync_directory())
        .map_err(file_error(&key))?;
    finish_promotion(disk)
}

/// Renames the next CA's certificate to `ca.crt` if its key is already `ca.key`.
pub(super) fn finish_promotion(disk: &dyn Disk) -> Result<(), PkiError> {
    let next = format!("{NEXT_CA_NAME}.crt");
    let (Some(pem), Some(key)) = (read(disk, &next)?, load_key(disk, "ca.key")?) else {
        return Ok(());
    };
    if !matches_key(&pem, &key) {
        return Ok(());
    }
    disk.rename(&next, "ca.crt")
        .and_then(|()| disk.sync_directory())
        .map_err(file_error(&next))
}

/// Stops trusting the previous CA.
pub(super) fn remove_previous(disk: &dyn Disk) -> Result<(), PkiError> {
    disk.remove(PREVIOUS_CA_FILE)
        .and_then(|()| disk.sync_directory())
        .map_err(file_error(PREVIOUS_CA_FILE))
}

/// Loads or creates the CA in `NAME.crt` and `NAME.key`. Reissues it for the same key if less than `renewal` remains.
pub(super) fn load_ca(
    disk: &dyn Disk,
    name: &str,
    common_name: &str,
    renewal: SignedDuration,
    now: Timestamp,
    env: &Env,
) -> Result<CertificateAuthority, PkiError> {
    let (key_file, certificate_file) = (format!("{name}.key"), format!("{name}.crt"));
    let certificate = read(disk, &certificate_file)?;
    let key = match load_key(disk, &key_file)? {
        Some(key) => key,
        None if certificate.is_some() => {
            return Err(PkiError::Corrupt {
                file: key_file,
                why: format!("it is missing, although \"{certificate_file}\" exists"),
            });
        }
        None => {
            let key = new_key()?;
            write(disk, &key_file, &key.serialize_pem())?;
            key
        }
    };
    if let Some(pem) = certificate {
        let corrupt = |why: String| PkiError::Corrupt {
            file: certificate_file.clone(),
            why,
        };
        let expires = with_certificate(&pem, not_after).map_err(|error| corrupt(error.to_string()))?;
        if !matches_key(&pem, &key) {
            return Err(corrupt(format!("it does not match the key in \"{key_file}\"")));
        }
        if expires.duration_since(now) > renewal {
            return CertificateAuthority::from_pem(&pem, &key.serialize_pem());
        }
    }
    let ca = CertificateAuthority::create_with(common_name, key, now, env)?;
    write_certificate(disk, &certificate_file, ca.certificate_pem())?;
    Ok(ca)
}

/// Loads the leaf in `NAME.crt` and `NAME.key`. Reissues it if it is missing, expires soon, or has another issuer or
/// subject.
pub(super) fn load_leaf(
    disk: &dyn Disk,
    name: &str,
    ca: &CertificateAuthority,
    leaf: &LeafSubject,
    now: Timestamp,
    env: &Env,
) -> Result<Identity, PkiError> {
    let (key_file, certificate_file) = (format!("{name}.key"), format!("{name}.crt"));
    let key = match load_key(disk, &key_file)? {
        Some(key) => key,
        None => {
            let key = new_key()?;
            write(disk, &key_file, &key.serialize_pem())?;
            key
        }
    };
    let key_pem = Secret::new(key.serialize_pem());
    if let Some(pem) = read(disk, &certificate_file)? {
        let is_valid = with_certificate(&pem, |certificate| {
            not_after(certificate).duration_since(now) > LEAF_RENEWAL
                && ca.has_signed(certificate)
                && leaf.matches(certificate)
        })
        .unwrap_or(false);
        if is_valid && matches_key(&pem, &key) {
            return Ok(Identity {
                certificate_pem: pem,
                key_pem,
            });
        }
    }
    let certificate_pem = ca.sign_leaf(leaf, &key, LEAF_LIFETIME, now, env)?;
    write_certificate(disk, &certificate_file, &certificate_pem)?;
    Ok(Identity {
        certificate_pem,
        key_pem,
    })
}
