//! Release archives of both programs, with checksums.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use sha2::{Digest as _, Sha256};

use crate::shell;

pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
const PROGRAMS: [&str; 2] = ["tombolo", "tombolo-node"];

pub(crate) fn run(target: Option<&str>) -> anyhow::Result<()> {
    let programs = build(target)?;
    let target = match target {
        Some(target) => target.to_owned(),
        None => rustc(&["--print", "host-tuple"])?,
    };
    let folder = shell::target().join("archives");
    for file in pack(&programs, &target, &folder)? {
        shell::say(&file.display().to_string());
    }
    Ok(())
}

/// Builds `tombolo` and `tombolo-node` as they ship, and returns their paths.
pub(crate) fn build(target: Option<&str>) -> anyhow::Result<[PathBuf; 2]> {
    let mut folder = shell::target();
    if let Some(target) = target {
        let libraries = rustc(&["--print", "target-libdir", "--target", target]).with_context(|| {
            format!("{target:?} is not a Rust target; arm64 is aarch64-unknown-linux-gnu")
        })?;
        if !Path::new(&libraries).exists() {
            bail!(
                "the Rust target {target} is not installed: run `rustup target add {target}`, and install a C \
                 compiler for it (for arm64 on Debian: gcc-aarch64-linux-gnu)"
            );
        }
        folder.push(target);
    }
    // One at a time: together, tombolo-node would get the features that tombolo enables in their dependencies.
    for program in PROGRAMS {
        let mut command = shell::cargo(&["build", "--locked", "--profile", "dist", "--package", program]);
        if let Some(target) = target {
            command.args(["--target", target]).envs(cross_linker(target));
        }
        shell::step(&format!("build {program}"), || shell::run(&mut command))?;
    }
    Ok(PROGRAMS.map(|program| folder.join("dist").join(program)))
}

/// The variable that makes cargo link with the target's GNU compiler, if that is installed and no linker is set.
fn cross_linker(target: &str) -> Option<(String, String)> {
    let variable = format!("CARGO_TARGET_{}_LINKER", target.to_uppercase().replace('-', "_"));
    let compiler = format!("{}-gcc", target.replace("-unknown", ""));
    (std::env::var_os(&variable).is_none() && shell::has(&compiler, "--version"))
        .then_some((variable, compiler))
}

fn rustc(arguments: &[&str]) -> anyhow::Result<String> {
    let output = shell::output(Command::new("rustc").args(arguments))?;
    Ok(output.trim().to_owned())
}

/// Writes an archive of each program into `folder`, and `SHA256SUMS` for all archives there. Returns what it wrote.
fn pack(programs: &[PathBuf; 2], target: &str, folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    fs::create_dir_all(folder)?;
    let mut written = Vec::new();
    for (name, program) in PROGRAMS.iter().zip(programs) {
        let stem = format!("{name}-{VERSION}-{target}");
        let path = folder.join(format!("{stem}.tar.gz"));
        let mut archive = tar::Builder::new(GzEncoder::new(File::create(&path)?, Compression::default()));
        append_file(&mut archive, &format!("{stem}/{name}"), program, 0o755)?;
        for file in ["LICENSE", "README.md", "CHANGELOG.md"] {
            append_file(
                &mut archive,
                &format!("{stem}/{file}"),
                &shell::root().join(file),
                0o644,
            )?;
        }
        archive.into_inner()?.finish()?;
        written.push(path);
    }
    let mut lines = Vec::new();
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.ends_with(".tar.gz") {
            lines.push((sha256(&folder.join(&name))?, name));
        }
    }
    lines.sort_by(|a, b| a.1.cmp(&b.1));
    let sums = folder.join("SHA256SUMS");
    let lines: String = lines
        .iter()
        .map(|(sum, name)| format!("{sum}  {name}\n"))
        .collect();
    fs::write(&sums, lines)?;
    written.push(sums);
    Ok(written)
}

/// A header without owner or time, so that equal files give equal archives.
pub(crate) fn header(size: u64, mode: u32) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Regular);
    header.set_size(size);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}

pub(crate) fn append_file(
    archive: &mut tar::Builder<impl io::Write>,
    name: &str,
    source: &Path,
    mode: u32,
) -> anyhow::Result<()> {
    let file = File::open(source).with_context(|| format!("cannot read {}", source.display()))?;
    let metadata = file.metadata()?;
    ensure!(metadata.is_file(), "{} is not a file", source.display());
    Ok(archive.append_data(&mut header(metadata.len(), mode), name, file)?)
}

/// A file's SHA-256, in hexadecimal.
pub(crate) fn sha256(path: &Path) -> io::Result<String> {
    let (mut file, mut hash, mut buffer) = (File::open(path)?, Sha256::new(), vec![0; 1 << 20]);
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect()),
            count => hash.update(&buffer[..count]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archives_of_two_targets_verify_and_unpack_with_the_usual_tools() {
        let folder = tempfile::tempdir().unwrap();
        let programs = PROGRAMS.map(|name| {
            let path = folder.path().join(name);
            fs::write(&path, format!("#!/bin/sh\necho {name}\n")).unwrap();
            path
        });
        let out = folder.path().join("out");
        for target in ["a", "b"] {
            pack(&programs, target, &out).unwrap();
        }
        let script = format!(
            "sha256sum -c SHA256SUMS | wc -l; for f in *-a.tar.gz; do tar xzf $f; done; \
             tombolo-{VERSION}-a/tombolo; tombolo-node-{VERSION}-a/tombolo-node; sha256sum --quiet -c SHA256SUMS"
        );
        let output = shell::output(Command::new("sh").args(["-ec", &script]).current_dir(&out)).unwrap();
        assert_eq!(output, "4\ntombolo\ntombolo-node\n");
    }

    #[test]
    fn a_target_that_cannot_be_built_is_explained() {
        for (target, expected) in [
            ("arm64", "is not a Rust target"),
            (
                "sparc64-unknown-openbsd",
                "rustup target add sparc64-unknown-openbsd",
            ),
        ] {
            let error = build(Some(target)).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
