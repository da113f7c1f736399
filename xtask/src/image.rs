//! The container image, as an OCI archive. It has no base image: it holds the programs and this machine's copies of the
//! libraries that they load. So each architecture is built on a machine of its own, and `--merge` combines the archives.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail, ensure};
use serde_json::json;

use crate::dist::{self, VERSION, append_file, header};
use crate::{oci, shell};

const USAGE: &str = "cargo xtask image [OPTIONS]

  --tag NAME:TAG      the image's name [default: localhost/tombolo:VERSION]
  --output FILE       the OCI archive [default: target/tombolo-image.tar]
  --rootfs DIR        write the image's files into a new folder instead; the Dockerfile uses this
  --binary FILE       a tombolo that is already built [default: build both programs]
  --node-binary FILE  with --binary: a tombolo-node to add
  --helm FILE         [default: helm on PATH]
  --nft FILE          [default: nft on PATH]
  --kustomize FILE    [default: kustomize on PATH]
  --sops FILE         [default: sops on PATH]
  --merge FILE        build nothing, and combine archives into one index; repeat it for each architecture

git, ssh, ssh-keygen and gpg come from PATH. If one of them, kustomize or sops is missing, it is left out.
";

/// Numeric, because the kubelet can verify `runAsNonRoot` only for a number.
const USER: &str = "65532:65532";
const BIN: &str = "usr/local/bin";

#[derive(Debug, Default)]
pub(crate) struct Options {
    pub(crate) tag: Option<String>,
    pub(crate) output: Option<PathBuf>,
    pub(crate) rootfs: Option<PathBuf>,
    pub(crate) binary: Option<PathBuf>,
    pub(crate) node_binary: Option<PathBuf>,
    pub(crate) helm: Option<PathBuf>,
    pub(crate) nft: Option<PathBuf>,
    pub(crate) kustomize: Option<PathBuf>,
    pub(crate) sops: Option<PathBuf>,
    pub(crate) merge: Vec<PathBuf>,
}

pub(crate) fn run(words: &[&str]) -> anyhow::Result<()> {
    let mut options = Options::default();
    let mut words = words
        .iter()
        .flat_map(|word| word.splitn(if word.starts_with("--") { 2 } else { 1 }, '='));
    let mut builds = false;
    while let Some(flag) = words.next() {
        builds |= !matches!(flag, "--tag" | "--output" | "--merge");
        let mut value = || words.next().with_context(|| format!("{flag} needs a value"));
        match flag {
            "--tag" => options.tag = Some(value()?.into()),
            "--output" => options.output = Some(value()?.into()),
            "--rootfs" => options.rootfs = Some(value()?.into()),
            "--binary" => options.binary = Some(value()?.into()),
            "--node-binary" => options.node_binary = Some(value()?.into()),
            "--helm" => options.helm = Some(value()?.into()),
            "--nft" => options.nft = Some(value()?.into()),
            "--kustomize" => options.kustomize = Some(value()?.into()),
            "--sops" => options.sops = Some(value()?.into()),
            "--merge" => options.merge.push(value()?.into()),
            "--help" | "-h" => {
                shell::say(USAGE);
                return Ok(());
            }
            _ => bail!("unknown option {flag:?}\n\n{USAGE}"),
        }
    }
    ensure!(
        !builds || options.merge.is_empty(),
        "--merge can be combined only with --tag and --output"
    );
    build(options)
}

pub(crate) fn build(mut options: Options) -> anyhow::Result<()> {
    ensure!(cfg!(target_os = "linux"), "this needs Linux; use the Dockerfile");
    let name = reference(
        &options
            .tag
            .take()
            .unwrap_or_else(|| format!("localhost/tombolo:{VERSION}")),
    )?;
    let output = options
        .output
        .take()
        .unwrap_or_else(|| shell::target().join("tombolo-image.tar"));
    let output = std::path::absolute(output)?;
    let folder = output.parent().context("--output is not a file name")?;
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let work =
        tempfile::tempdir_in(folder).with_context(|| format!("cannot write into {}", folder.display()))?;
    let mut index = oci::Index::new(work.path())?;
    for archive in &options.merge {
        index
            .merge(archive)
            .with_context(|| format!("cannot merge {}", archive.display()))?;
    }
    if options.merge.is_empty() {
        let (layer, rootfs) = (work.path().join("layer"), options.rootfs.take());
        write_layer(&programs(options)?, &layer)?;
        if let Some(rootfs) = rootfs {
            fs::create_dir(&rootfs).with_context(|| format!("cannot create {}", rootfs.display()))?;
            let mut archive = tar::Archive::new(File::open(layer)?);
            archive.set_preserve_permissions(true);
            return Ok(archive.unpack(rootfs)?);
        }
        let config = json!({
            "User": USER, "Entrypoint": [format!("/{BIN}/tombolo")], "Env": [format!("PATH=/{BIN}")],
            "Labels": {"org.opencontainers.image.version": VERSION},
        });
        index.add(architecture()?.0, &config, &layer)?;
    }
    fs::rename(index.write(&name)?, &output)?;
    let (size, architectures) = (
        fs::metadata(&output)?.len() >> 20,
        index.architectures().join(", "),
    );
    shell::say(&format!(
        "{}: {name} ({architectures}), {size} MiB",
        output.display()
    ));
    Ok(())
}

/// Each program's path in the image, and on this machine. Builds ours unless they are given.
fn programs(options: Options) -> anyhow::Result<Vec<(PathBuf, PathBuf)>> {
    let mut programs = vec![
        (in_bin("helm"), tool("helm", options.helm, "Helm 4")?),
        (in_bin("nft"), tool("nft", options.nft, "nftables")?),
    ];
    programs.extend(source_tools(options.kustomize, options.sops)?);
    let (binary, node_binary) = match (options.binary, options.node_binary) {
        (Some(binary), node_binary) => (binary, node_binary),
        (None, Some(_)) => bail!("--node-binary needs --binary"),
        (None, None) => {
            dist::build(&dist::host()?).map(|[binary, node_binary]| (binary, Some(node_binary)))?
        }
    };
    programs.push((in_bin("tombolo"), binary));
    programs.extend(node_binary.map(|path| (in_bin("tombolo-node"), path)));
    Ok(programs)
}

/// An image's name in the full form under which a kubelet looks for it.
fn reference(name: &str) -> anyhow::Result<String> {
    let is_plain = |text: &str, more: &str| {
        !text.is_empty()
            && text
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || more.contains(c))
    };
    let is_valid = name.rsplit_once(':').is_some_and(|(repository, tag)| {
        is_plain(tag, "._-")
            && repository.split('/').all(|part| is_plain(part, "._-:"))
            && repository == repository.to_lowercase()
    });
    ensure!(
        is_valid,
        "--tag {name:?} is not NAME:TAG, such as registry.example.com/tombolo:{VERSION}"
    );
    Ok(match name.split_once('/') {
        None => format!("docker.io/library/{name}"),
        Some((host, _)) if host == "localhost" || host.contains(['.', ':']) => name.to_owned(),
        Some(_) => format!("docker.io/{name}"),
    })
}

fn in_bin(name: &str) -> PathBuf {
    Path::new("/").join(BIN).join(name)
}

/// The programs that Sources run: each one's path in the image, and on this machine.
fn source_tools(
    kustomize: Option<PathBuf>,
    sops: Option<PathBuf>,
) -> anyhow::Result<Vec<(PathBuf, PathBuf)>> {
    // An askpass script needs sh and cat.
    let mut programs = vec![
        (PathBuf::from("/bin/sh"), PathBuf::from("/bin/sh")),
        (in_bin("cat"), PathBuf::from("/bin/cat")),
    ];
    for (name, given) in [
        ("git", None),
        ("ssh", None),
        ("ssh-keygen", None),
        ("gpg", None),
        ("kustomize", kustomize),
        ("sops", sops),
    ] {
        match given.or_else(|| installed(name)) {
            Some(program) => programs.push((in_bin(name), program)),
            None => shell::complain(&format!(
                "warning: {name} is not on PATH and is left out: Sources that need it will fail"
            )),
        }
    }
    // It gives ssh a user for an ID that is not in /etc/passwd, and is installed beside the C library.
    let mut beside = libraries(Path::new("/bin/sh"))?
        .into_iter()
        .map(|it| it.with_file_name("libnss_wrapper.so"));
    match beside.find(|it| it.is_file()) {
        Some(library) => programs.push((library.clone(), library)),
        None => shell::complain(
            "warning: libnss-wrapper is not installed and is left out: SSH will fail under another user ID",
        ),
    }
    if let Some(git) = installed("git") {
        let folder = shell::output(Command::new(git).arg("--exec-path").env_remove("GIT_EXEC_PATH"))?;
        for name in ["git-remote-http", "git-remote-https"] {
            let helper = Path::new(folder.trim()).join(name);
            programs.push((helper.clone(), helper));
        }
    }
    Ok(programs)
}

fn installed(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(["/usr/sbin".into()]);
    folders
        .map(|folder| folder.join(name))
        .find(|file| file.is_file())
}

/// A program that was given, or is installed.
fn tool(name: &str, given: Option<PathBuf>, package: &str) -> anyhow::Result<PathBuf> {
    given
        .or_else(|| installed(name))
        .with_context(|| format!("{name} is not on PATH: install {package}, or pass --{name} FILE"))
}

/// This machine's architecture as OCI and as ELF name it.
fn architecture() -> anyhow::Result<(&'static str, u16)> {
    match std::env::consts::ARCH {
        "x86_64" => Ok(("amd64", 62)),
        "aarch64" => Ok(("arm64", 183)),
        other => bail!("images are built on amd64 and arm64, not on {other}"),
    }
}

/// The shared libraries that a program loads, with its loader.
fn libraries(program: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let shown = program.display();
    let mut head = Vec::new();
    File::open(program)
        .and_then(|file| file.take(20).read_to_end(&mut head))
        .with_context(|| format!("cannot read {shown}"))?;
    let (name, machine) = architecture()?;
    ensure!(
        head.starts_with(b"\x7fELF") && head.get(18..) == Some(&machine.to_le_bytes()),
        "{shown} is not a Linux executable for {name}"
    );
    // It fails for a static program, which needs nothing.
    let listed = Command::new("ldd")
        .arg(program)
        .output()
        .context("cannot start ldd")?;
    let listed = String::from_utf8_lossy(&listed.stdout);
    ensure!(
        !listed.contains("not found"),
        "{shown} lacks libraries:\n{listed}"
    );
    let paths = listed.lines().filter_map(|line| {
        let (path, _address) = line[line.find('/')?..].rsplit_once(" (")?;
        Some(PathBuf::from(path))
    });
    Ok(paths.collect())
}

/// Returns a library's path in the image. The image has no `ld.so.cache`, so the loader finds only what is beside the C
/// library. The loader's own path is written into each program.
fn place_of(library: &Path, libc: &Path) -> PathBuf {
    match library.file_name() {
        Some(name) if !name.as_encoded_bytes().starts_with(b"ld-") => libc.with_file_name(name),
        _ => library.to_owned(),
    }
}

/// The distribution's CA certificates. On Debian that leaves out those that were added to this machine.
fn ca_certificates() -> anyhow::Result<Vec<u8>> {
    if let Ok(entries) = fs::read_dir("/usr/share/ca-certificates/mozilla") {
        let files = entries
            .map(|entry| Ok(entry?.path()))
            .collect::<io::Result<BTreeSet<_>>>()?;
        return Ok(files
            .iter()
            .map(fs::read)
            .collect::<io::Result<Vec<_>>>()?
            .join(&b'\n'));
    }
    [
        "/etc/ssl/certs/ca-certificates.crt",
        "/etc/pki/tls/certs/ca-bundle.crt",
        "/etc/ssl/ca-bundle.pem",
    ]
    .iter()
    .find_map(|bundle| fs::read(bundle).ok())
    .context("this machine has no CA certificates: install the package ca-certificates")
}

fn write_layer(programs: &[(PathBuf, PathBuf)], layer: &Path) -> anyhow::Result<()> {
    let mut executables = BTreeMap::new();
    for (place, program) in programs {
        executables.insert(place.strip_prefix("/")?.display().to_string(), program.clone());
        let libraries = libraries(program)?;
        let Some(libc) = libraries
            .iter()
            .find(|it| it.ends_with("libc.so.6"))
            .or(libraries.first())
        else {
            continue;
        };
        // Before 2.34, glibc loads these to resolve names.
        let resolvers = ["libnss_files.so.2", "libnss_dns.so.2", "libresolv.so.2"];
        let resolvers = resolvers.map(|name| libc.with_file_name(name));
        for library in libraries.iter().chain(resolvers.iter().filter(|it| it.exists())) {
            let place = place_of(library, libc);
            executables.insert(place.strip_prefix("/")?.display().to_string(), library.clone());
        }
    }
    let texts: [(&str, &[u8]); 6] = [
        ("etc/group", b"root:x:0:\nnonroot:x:65532:\n"),
        ("etc/nsswitch.conf", b"hosts: files dns\n"),
        (
            "etc/passwd",
            b"root:x:0:0::/tmp:/sbin/nologin\nnonroot:x:65532:65532::/tmp:/sbin/nologin\n",
        ),
        // nft looks protocols up by name.
        (
            "etc/protocols",
            b"icmp 1 ICMP\ntcp 6 TCP\nudp 17 UDP\nipv6-icmp 58 IPv6-ICMP\nsctp 132 SCTP\n",
        ),
        ("etc/ssl/certs/ca-certificates.crt", &ca_certificates()?),
        ("usr/share/doc/tombolo/LICENSE", include_bytes!("../../LICENSE")),
    ];
    let files = executables
        .keys()
        .map(String::as_str)
        .chain(texts.map(|(name, _)| name));
    let parents = files.flat_map(|name| name.match_indices('/').map(move |(end, _)| &name[..end]));
    // Without its folder of templates, `git init` warns.
    let empty = ["tmp", "usr/share/git-core", "usr/share/git-core/templates"];
    let folders: BTreeSet<&str> = parents.chain(empty).collect();

    let mut archive = tar::Builder::new(io::BufWriter::new(File::create(layer)?));
    for folder in folders {
        let mut header = header(0, if folder == "tmp" { 0o1777 } else { 0o755 });
        header.set_entry_type(tar::EntryType::Directory);
        archive.append_data(&mut header, folder, io::empty())?;
    }
    for (name, text) in texts {
        archive.append_data(&mut header(text.len() as u64, 0o644), name, text)?;
    }
    let mut first_names = BTreeMap::new();
    for (name, source) in &executables {
        let first = *first_names.entry(fs::canonicalize(source)?).or_insert(name);
        if first == name {
            append_file(&mut archive, name, source, 0o755)?;
        } else {
            let mut header = header(0, 0o755);
            header.set_entry_type(tar::EntryType::Link);
            archive.append_link(&mut header, name, first)?;
        }
    }
    archive.into_inner()?.into_inner()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_completed_as_a_kubelet_completes_them() {
        for (name, expected) in [
            ("tombolo:dev", Some("docker.io/library/tombolo:dev")),
            ("team/tombolo:1", Some("docker.io/team/tombolo:1")),
            ("localhost/tombolo:1", Some("localhost/tombolo:1")),
            ("r.example.com:5000/a/b:V1", Some("r.example.com:5000/a/b:V1")),
            ("tombolo", None),
            ("r.example.com:5000/tombolo", None),
            ("Tombolo:1", None),
            ("a//b:1", None),
            ("a b:1", None),
        ] {
            assert_eq!(reference(name).ok().as_deref(), expected, "{name}");
        }
    }

    #[test]
    fn libraries_are_placed_where_the_loader_finds_them() {
        let libc = Path::new("/lib/x86_64-linux-gnu/libc.so.6");
        for (library, expected) in [
            (
                "/opt/gcc/lib/libgcc_s.so.1",
                "/lib/x86_64-linux-gnu/libgcc_s.so.1",
            ),
            (
                "/lib/x86_64-linux-gnu/libm.so.6",
                "/lib/x86_64-linux-gnu/libm.so.6",
            ),
            ("/lib64/ld-linux-x86-64.so.2", "/lib64/ld-linux-x86-64.so.2"),
        ] {
            assert_eq!(place_of(Path::new(library), libc), Path::new(expected));
        }
    }

    #[test]
    fn the_dockerfile_sets_what_the_archive_sets() {
        let dockerfile = include_str!("../../Dockerfile");
        for line in [
            format!("USER {USER}"),
            format!("ENV PATH=/{BIN}"),
            format!("ENTRYPOINT [\"/{BIN}/tombolo\"]"),
        ] {
            assert!(dockerfile.lines().any(|it| it == line), "{line}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_script_is_not_taken_for_a_program() {
        let error = libraries(&shell::root().join(".ci/run")).unwrap_err().to_string();
        assert!(error.contains("is not a Linux executable"), "{error}");
    }
}
