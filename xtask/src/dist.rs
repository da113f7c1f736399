//! The files of a release: an archive and an SBOM of each program, the charts, and their checksums.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use sha2::{Digest as _, Sha256};

use crate::{glibc, sbom, shell};

pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
const PROGRAMS: [&str; 2] = ["tombolo", "tombolo-node"];

pub(crate) fn run(target: Option<&str>) -> anyhow::Result<()> {
    let target = target.map_or_else(host, |target| Ok(target.to_owned()))?;
    let programs = build(&target)?;
    let folder = shell::target().join("archives");
    pack(&shell::root(), &programs, &target, &folder)?;
    for name in PROGRAMS {
        let path = folder.join(format!("{name}-{VERSION}-{target}.cdx.json"));
        fs::write(path, format!("{:#}\n", sbom::generate(name, &target)?))?;
    }
    write_checksums(&folder)?;
    for name in file_names(&folder)? {
        shell::say(&folder.join(name).display().to_string());
    }
    Ok(())
}

/// Builds `tombolo` and `tombolo-node` as they ship, and returns their paths.
pub(crate) fn build(target: &str) -> anyhow::Result<[PathBuf; 2]> {
    let libraries = rustc(&["--print", "target-libdir", "--target", target])
        .with_context(|| format!("{target:?} is not a Rust target; arm64 is aarch64-unknown-linux-gnu"))?;
    ensure!(
        Path::new(&libraries).exists(),
        "the Rust target {target} is not installed: run `rustup target add {target}`"
    );
    // Zig links against any version of glibc. A static glibc could not safely load the host's NSS modules.
    let (is_linux, uses_glibc) = (target.contains("-linux-"), target.contains("-linux-gnu"));
    ensure!(
        !is_linux || shell::has("cargo-zigbuild", "--version"),
        "cargo-zigbuild is not on PATH: install it and Zig as docs/operate/build.md describes"
    );
    let subcommand = if is_linux { "zigbuild" } else { "build" };
    let versioned = if uses_glibc {
        &format!("{target}.{}", glibc::MINIMUM)
    } else {
        target
    };
    let programs = PROGRAMS.map(|name| shell::target().join(target).join("dist").join(name));
    // One at a time: together, tombolo-node would get the features that tombolo enables in their dependencies.
    for (name, program) in PROGRAMS.iter().zip(&programs) {
        let mut command = shell::cargo(&[subcommand, "--locked", "--profile", "dist"]);
        command.args(["--package", name, "--target", versioned]);
        shell::step(&format!("build {name}"), || shell::run(&mut command))?;
        if uses_glibc {
            glibc::check(program, glibc::MINIMUM)?;
        }
    }
    Ok(programs)
}

/// This machine's Rust target.
pub(crate) fn host() -> anyhow::Result<String> {
    rustc(&["--print", "host-tuple"])
}

fn rustc(arguments: &[&str]) -> anyhow::Result<String> {
    let output = shell::output(Command::new("rustc").args(arguments))?;
    Ok(output.trim().to_owned())
}

/// Writes an archive of each program, and of each chart of the checkout at `root`, into `folder`.
fn pack(root: &Path, programs: &[PathBuf; 2], target: &str, folder: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(folder)?;
    let create = |name: String| {
        File::create(folder.join(name))
            .map(|file| tar::Builder::new(GzEncoder::new(file, Compression::default())))
    };
    for (name, program) in PROGRAMS.into_iter().zip(programs) {
        let stem = format!("{name}-{VERSION}-{target}");
        let mut archive = create(format!("{stem}.tar.gz"))?;
        append_file(&mut archive, &format!("{stem}/{name}"), program, 0o755)?;
        let units = (name == "tombolo").then_some("deploy/systemd");
        for path in ["LICENSE", "README.md", "CHANGELOG.md"].into_iter().chain(units) {
            append_tree(&mut archive, &format!("{stem}/{path}"), &root.join(path))?;
        }
        archive.into_inner()?.finish()?;
    }
    let charts = root.join("deploy/charts");
    for name in file_names(&charts)? {
        let chart = charts.join(&name);
        if chart.is_dir() {
            let mut archive = create(format!("{name}-{VERSION}.tgz"))?;
            append_tree(&mut archive, &name, &chart)?;
            archive.into_inner()?.finish()?;
        }
    }
    Ok(())
}

/// Writes `SHA256SUMS` for the release files in `folder`, including those of other targets.
fn write_checksums(folder: &Path) -> anyhow::Result<()> {
    let mut lines = Vec::new();
    for name in file_names(folder)? {
        if [".tar.gz", ".tgz", ".cdx.json"]
            .iter()
            .any(|end| name.ends_with(end))
        {
            lines.push(format!("{}  {name}\n", sha256(&folder.join(&name))?));
        }
    }
    Ok(fs::write(folder.join("SHA256SUMS"), lines.concat())?)
}

fn file_names(folder: &Path) -> anyhow::Result<BTreeSet<String>> {
    fs::read_dir(folder)
        .with_context(|| format!("cannot read {}", folder.display()))?
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect()
}

/// Appends a file, or all files under a folder.
fn append_tree(archive: &mut tar::Builder<impl io::Write>, name: &str, source: &Path) -> anyhow::Result<()> {
    if !source.is_dir() {
        return append_file(archive, name, source, 0o644);
    }
    for child in file_names(source)? {
        append_tree(archive, &format!("{name}/{child}"), &source.join(&child))?;
    }
    Ok(())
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
        let sh = |script: &str| {
            shell::output(Command::new("sh").args(["-ec", script]).current_dir(&folder)).unwrap()
        };
        sh(
            "touch LICENSE README.md CHANGELOG.md; mkdir -p out deploy/systemd deploy/charts/c/templates; \
            touch out/a.cdx.json; cd deploy; touch systemd/a.service charts/README.md charts/c/templates/a.yaml",
        );
        let out = folder.path().join("out");
        for target in ["a", "b"] {
            pack(folder.path(), &programs, target, &out).unwrap();
            write_checksums(&out).unwrap();
        }
        let output = sh(&format!(
            "cd out; sha256sum --quiet -c SHA256SUMS; wc -l <SHA256SUMS; for f in *-a.tar.gz; do tar xzf $f; done; \
             tombolo-{VERSION}-a/tombolo; tombolo-node-{VERSION}-a/tombolo-node; \
             ls tombolo-{VERSION}-a/deploy/systemd; tar tzf c-{VERSION}.tgz"
        ));
        assert_eq!(
            output,
            "6\ntombolo\ntombolo-node\na.service\nc/templates/a.yaml\n"
        );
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
            let error = build(target).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
