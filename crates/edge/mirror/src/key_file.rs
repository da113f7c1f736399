//! The file with the secret from which the mirror's keys are derived.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use clock::Env;

pub(crate) fn random_secret(env: &Env) -> Vec<u8> {
    let mut secret = vec![0; 32];
    env.random.fill(&mut secret);
    secret
}

/// Reads the secret, or durably creates one with mode 0600.
pub(crate) fn read_or_create(path: &Path, env: &Env) -> io::Result<Vec<u8>> {
    match fs::read(path) {
        Ok(secret) if !secret.is_empty() => return Ok(secret),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(_) | Err(_) => {}
    }
    let secret = random_secret(env);
    write(path, &secret)?;
    Ok(secret)
}

/// Durably replaces the file.
pub(crate) fn write(path: &Path, secret: &[u8]) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let directory = path.parent().unwrap_or(&path);
    clock::disk::create_private_dir(directory)?;
    let temporary = path.with_extension("new");
    let mut file = clock::disk::create_private(&temporary)?;
    file.write_all(secret)?;
    file.sync_all()?;
    fs::rename(&temporary, &path)?;
    File::open(directory)?.sync_all()
}
