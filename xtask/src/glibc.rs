//! The oldest glibc that the shipped programs run on.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;

use crate::shell;

/// RHEL 8's. It applies to both programs, because node conversion copies the image's entrypoint to the host.
pub(crate) const MINIMUM: &str = "2.28";

/// Fails if `program` needs a glibc newer than `minimum`.
pub(crate) fn check(program: &Path, minimum: &str) -> anyhow::Result<()> {
    let listing = shell::output(
        Command::new("readelf")
            .args(["--version-info", "--wide"])
            .arg(program),
    )?;
    let newer = Vec::from_iter(newer_versions(&listing, minimum));
    ensure!(
        newer.is_empty(),
        "{} must run on glibc {minimum}, but needs {}: check for a linker or libraries set in RUSTFLAGS or cargo's configuration",
        program.display(),
        newer.join(", ")
    );
    Ok(())
}

/// A version without a number, such as `GLIBC_ABI_DT_RELR`, counts as newer.
fn newer_versions<'a>(listing: &'a str, minimum: &str) -> BTreeSet<&'a str> {
    let numbers = |version: &str| -> Vec<u32> {
        version
            .split('.')
            .map(|part| part.parse().unwrap_or(u32::MAX))
            .collect()
    };
    listing
        .split_whitespace()
        .filter(|word| {
            word.strip_prefix("GLIBC_")
                .is_some_and(|it| numbers(it) > numbers(minimum))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        let listing = "GLIBC_2.2.5 GLIBC_2.9 GLIBC_2.28 GLIBC_2.29 GCC_3.0 GLIBC_ABI_DT_RELR";
        assert_eq!(
            newer_versions(listing, "2.28"),
            ["GLIBC_2.29", "GLIBC_ABI_DT_RELR"].into()
        );
    }

    #[test]
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    fn a_program_that_needs_a_newer_glibc_is_rejected() {
        let error = check(&std::env::current_exe().unwrap(), "2.1")
            .unwrap_err()
            .to_string();
        assert!(error.contains("but needs GLIBC_2."), "{error}");
    }
}
