//! Lists and fetches with the `git` program. Each operation has its own bare repository, so a crash leaves no state.
//!
//! The URL and the credentials reach git in files in memory, never as arguments.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::time::Duration;

use fleet_api::sources::Transport;
use runtime::CancellationToken;
use runtime::subprocess::{Error, Workspace};

use super::commits::{self, Logged};
use super::refs::{Refs, SHA256_DIGITS, TAGS, Target, is_abbreviation};
use super::tree::Tree;
use crate::backend::{Checkout, Remote};
use crate::tool;

const LIST_TIMEOUT: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(300);
/// How far back an earlier commit is looked for, in two attempts.
const HISTORY_DEPTHS: [u32; 2] = [50, 10_000];

struct Git(Workspace);

impl Git {
    fn new(remote: &Remote<'_>) -> Result<Self, String> {
        let has = |key| remote.credentials.get(key).is_some();
        if remote.spec.transport == Transport::Ssh {
            tool::require("ssh")?;
            if let Some(key) = ["identity", "known_hosts"].into_iter().find(|it| !has(*it)) {
                return Err(format!(
                    "an SSH URL needs the key {key} in the Secret of spec.secretRef"
                ));
            }
        }
        if remote.spec.transport == Transport::Http
            && (has("password") || has("bearerToken"))
            && !remote.spec.insecure
        {
            return Err(
                "credentials would be sent unencrypted; use https://, or set spec.insecure".to_owned(),
            );
        }
        let mut workspace = tool::workspace()?;
        configure(&mut workspace, remote).map_err(|error| format!("cannot configure git: {error}"))?;
        Ok(Self(workspace))
    }

    /// Returns the fetched commit or tag byte for byte, as it was signed.
    async fn object(&self, kind: &str) -> Result<Vec<u8>, Error> {
        self.0
            .run_binary(
                "git".as_ref(),
                &["cat-file", kind, "FETCH_HEAD"],
                b"",
                tool::limits(TIMEOUT),
                &CancellationToken::new(),
            )
            .await
    }

    async fn run(&self, arguments: &[&str]) -> Result<String, String> {
        tool::run(&self.0, "git", arguments, TIMEOUT).await
    }

    async fn fetch(remote: &Remote<'_>, target: &Target, options: &[&str]) -> Result<Self, String> {
        let git = Self::new(remote)?;
        git.run(&[
            "init",
            "--quiet",
            "--bare",
            "--template=",
            "--object-format",
            object_format(target),
        ])
        .await?;
        // Not every server serves a commit by its ID.
        let wanted = if target.reference.is_empty() {
            &target.id
        } else {
            &target.reference
        };
        git.run(
            &[
                &["fetch", "--quiet", "--no-tags", "--no-auto-gc"],
                options,
                &["--", "origin", wanted],
            ]
            .concat(),
        )
        .await?;
        Ok(git)
    }
}

pub(super) fn object_format(target: &Target) -> &'static str {
    if target.id.len() == SHA256_DIGITS {
        "sha256"
    } else {
        "sha1"
    }
}

/// Returns this process's user ID if it has no entry in `/etc/passwd`, as on OpenShift. `ssh` does not start without one.
pub(super) fn missing_user() -> Option<u32> {
    let (uid, users) = (
        fs::metadata("/proc/self").ok()?.uid(),
        fs::read_to_string("/etc/passwd").ok()?,
    );
    users
        .lines()
        .all(|it| it.split(':').nth(2) != Some(&uid.to_string()))
        .then_some(uid)
}

fn configure(workspace: &mut Workspace, remote: &Remote<'_>) -> io::Result<()> {
    let credentials = remote.credentials;
    let askpass = workspace.path().join("askpass");
    let mut file = |content: &str| workspace.secret_file(format!("{content}\n").as_bytes());
    let quoted = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    let mut lines = vec![
        format!("[remote \"origin\"] url = {}", quoted(remote.spec.url)),
        "[fetch] unpackLimit = 1\n[safe] directory = *".to_owned(),
    ];
    for (name, value) in [
        ("sslCAInfo", credentials.ca()),
        ("sslCert", credentials.get("tls.crt")),
        ("sslKey", credentials.get("tls.key")),
    ] {
        if let Some(value) = value {
            lines.push(format!("[http] {name} = {}", file(value)?));
        }
    }
    if !remote.spec.follows_redirects {
        lines.push(format!(
            "[http] followRedirects = false\nlowSpeedLimit = 1\nlowSpeedTime = {}",
            LIST_TIMEOUT.as_secs()
        ));
    }
    let protocols = match remote.spec.transport {
        Transport::Http => "http:https",
        Transport::Https | Transport::Oci | Transport::Root => "https",
        Transport::Ssh => "ssh",
        Transport::Git => "git",
        Transport::File => "file",
    };
    if remote.spec.transport == Transport::Ssh {
        let [identity, hosts, passphrase] =
            ["identity", "known_hosts", "password"].map(|key| file(credentials.get(key).unwrap_or_default()));
        let prefix = match missing_user() {
            Some(uid) => format!(
                "LD_PRELOAD=libnss_wrapper.so NSS_WRAPPER_PASSWD={} NSS_WRAPPER_GROUP=/etc/group ",
                file(&format!("tombolo:x:{uid}:0::/tmp:/sbin/nologin"))?
            ),
            None => String::new(),
        };
        lines.push(format!(
            "[ssh] variant = ssh\n[core] sshCommand = {prefix}ssh -F /dev/null -i {} -o IdentitiesOnly=yes -o UserKnownHostsFile={} \
             -o GlobalKnownHostsFile=/dev/null -o StrictHostKeyChecking=yes -o PreferredAuthentications=publickey",
            identity?, hosts?
        ));
        fs::write(&askpass, format!("#!/bin/sh\nexec cat {}\n", passphrase?))?;
        fs::set_permissions(&askpass, fs::Permissions::from_mode(0o700))?;
        workspace.set("SSH_ASKPASS", &askpass.to_string_lossy());
        workspace.set("SSH_ASKPASS_REQUIRE", "force");
    } else if let Some(token) = credentials.get("bearerToken") {
        // git would send the header to any host that it is redirected to.
        lines.push(format!(
            "[http] followRedirects = false\nextraHeader = {}",
            quoted(&format!("Authorization: Bearer {token}"))
        ));
    } else if let Some(password) = credentials.get("password") {
        let answer = file(&format!(
            "username={}\npassword={password}",
            credentials.get("username").unwrap_or("git")
        ))?;
        let origin = Vec::from_iter(remote.spec.url.split('/').take(3)).join("/");
        lines.push(format!(
            "[credential {}] helper = \"!cat {answer} #\"",
            quoted(&origin)
        ));
    }
    for (name, value) in [
        ("GIT_ALLOW_PROTOCOL", protocols),
        ("GIT_CONFIG_NOSYSTEM", "1"),
        ("GIT_TERMINAL_PROMPT", "0"),
        ("GIT_DIR", "."),
    ] {
        workspace.set(name, value);
    }
    workspace.set_env_to_secret_file("GIT_CONFIG_GLOBAL", lines.join("\n").as_bytes())?;
    // The archive must hold what a checkout holds.
    fs::create_dir(workspace.path().join("info"))?;
    fs::write(
        workspace.path().join("info/attributes"),
        "* -export-ignore -export-subst\n",
    )
}

pub(crate) async fn list(remote: &Remote<'_>) -> Result<Refs, String> {
    match tool::run(
        &Git::new(remote)?.0,
        "git",
        &["ls-remote", "--symref", "origin"],
        LIST_TIMEOUT,
    )
    .await
    {
        Err(error) if error.contains("terminal prompts disabled") => Err(
            "the repository does not exist, or needs username and password in the Secret of spec.secretRef"
                .to_owned(),
        ),
        listing => Ok(Refs::parse(&listing?)),
    }
}

/// Returns the commit that an abbreviated ID names. No server looks that up, so this downloads the commits of all branches and tags.
async fn expand(remote: &Remote<'_>, target: &Target) -> Result<Target, String> {
    let branches = Target::new("+refs/heads/*:refs/heads/*", &target.id);
    let git = Git::fetch(remote, &branches, &["--tags", "--filter=tree:0"]).await?;
    let commits = git.run(&["rev-list", "--all"]).await?;
    match Vec::from_iter(commits.lines().filter(|it| it.starts_with(&target.id)))[..] {
        [id] => Ok(Target::new("", id)),
        [] => Err(format!(
            "{:?} is no branch, tag or commit of the repository",
            target.id
        )),
        _ => Err(format!(
            "several commit IDs begin with {:?}; use the full one",
            target.id
        )),
    }
}

/// Fetches a revision. If its ref has moved since it was listed, the result is the newer commit.
pub(crate) async fn fetch(remote: &Remote<'_>, target: &Target) -> Result<Checkout, String> {
    let target = &if is_abbreviation(&target.id) {
        expand(remote, target).await?
    } else {
        target.clone()
    };
    let git = Git::fetch(remote, target, &["--depth=1"]).await?;
    let log = git
        .run(&["log", "-1", "--format=%H%n%an%n%s", "FETCH_HEAD", "--"])
        .await?;
    let [id, author, subject] = [0, 1, 2].map(|line| log.lines().nth(line).unwrap_or_default());
    let commit = git
        .object("commit")
        .await
        .map_err(|error| format!("git {error}"))?;
    let parents = String::from_utf8_lossy(&commit)
        .lines()
        .take_while(|it| !it.is_empty())
        .filter_map(|it| Some(it.strip_prefix("parent ")?.to_owned()))
        .collect();
    let mut git_objects = vec![("commit", commit)];
    if target.reference.starts_with(TAGS) {
        // A lightweight tag has no object.
        git_objects.extend(git.object("tag").await.map(|it| ("tag", it)));
    }
    git.run(&["archive", "--output=files.tar", id]).await?;
    let archive = File::open(git.0.path().join("files.tar")).map_err(|error| error.to_string())?;
    let mut tree = tool::blocking(move || Tree::from_tar(BufReader::new(archive))).await?;
    // The archive has a submodule as an empty directory.
    if tree.has_empty_directory() {
        for line in git.run(&["ls-tree", "-rdz", id]).await?.split('\0') {
            if let Some((commit, path)) = line
                .strip_prefix("160000 commit ")
                .and_then(|it| it.split_once('\t'))
            {
                tree.set_submodule(path.as_ref(), commit);
            }
        }
    }
    Ok(Checkout {
        target: Target::new(&target.reference, id),
        commit: commits::commit(id, author, subject),
        parents,
        git_objects,
        tree: tree.into(),
    })
}

/// Returns the commits after `since` up to a revision, newest first, or none if `since` does not precede it.
pub(crate) async fn log(remote: &Remote<'_>, target: &Target, since: &str) -> Result<Vec<Logged>, String> {
    let mut log = Vec::new();
    for depth in HISTORY_DEPTHS {
        let git = Git::fetch(
            remote,
            target,
            &[&format!("--depth={depth}"), "--filter=blob:none"],
        )
        .await?;
        if git
            .run(&["rev-list", &target.id, "--"])
            .await?
            .lines()
            .any(|it| it == since)
        {
            let range = format!("{since}..{}", target.id);
            log = commits::parse_log(
                &git.run(&[&["log"], &commits::LOG_OPTIONS[..], &[&range, "--"]].concat())
                    .await?,
            );
            // Where the download ends, commits before `since` cannot be told from later ones.
            if log.iter().all(|it| it.has_parent) {
                break;
            }
        }
    }
    log.retain(|it| it.has_parent);
    Ok(log)
}

/// Returns whether a commit is in the history of a branch.
pub(crate) async fn has_ancestor(remote: &Remote<'_>, branch: &Target, id: &str) -> Result<bool, String> {
    for depth in HISTORY_DEPTHS {
        let git = Git::fetch(remote, branch, &[&format!("--depth={depth}"), "--filter=tree:0"]).await?;
        if git.run(&["rev-list", &branch.id, "--"]).await?.contains(id) {
            return Ok(true);
        }
    }
    Ok(false)
}
