//! Starts a process under Landlock. What the kernel cannot restrict stays allowed: files need Linux 5.13, and TCP 6.7.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

/// Starts a process that can write only below `workspace`, and also read `readable`.
#[cfg(target_os = "linux")]
pub(super) fn spawn(command: &mut Command, workspace: &Path, readable: &[PathBuf]) -> io::Result<Child> {
    use landlock::{
        ABI, Access as _, AccessFs, AccessNet, Ruleset, RulesetAttr as _, RulesetCreatedAttr as _,
        path_beneath_rules,
    };

    /// What programs need to start.
    const SYSTEM: [&str; 11] = [
        "/bin",
        "/lib",
        "/lib64",
        "/usr/bin",
        "/usr/lib",
        "/usr/lib64",
        "/usr/local/bin",
        "/usr/local/lib",
        "/nix/store",
        "/etc/ld.so.cache",
        "/dev/urandom",
    ];
    // kustomize starts helm. A whole directory of PATH might hold the hub's data.
    let programs = [Some(command.get_program().into()), super::find("helm".as_ref())];
    if let Some(script) = programs.iter().flatten().find(|it| is_script(it)) {
        static WARNED: std::sync::Once = std::sync::Once::new();
        WARNED.call_once(|| {
            tracing::warn!(
                ?script,
                "builds run without Landlock, because a program on PATH is a script"
            )
        });
        return command.spawn();
    }
    let readable = SYSTEM
        .iter()
        .map(Path::new)
        .chain(programs.iter().flatten().chain(readable).map(PathBuf::as_path));
    let restrict = || {
        let all = AccessFs::from_all(ABI::V4);
        Ruleset::default()
            .handle_access(all)?
            .handle_access(AccessNet::from_all(ABI::V4))?
            .create()?
            .add_rules(path_beneath_rules(readable, AccessFs::from_read(ABI::V4)))?
            .add_rules(path_beneath_rules([workspace, Path::new("/dev/null")], all))?
            .restrict_self()
    };
    // A process inherits the restrictions of the thread that starts it. A `pre_exec` hook would make `spawn` fork.
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || {
            restrict().map_err(io::Error::other)?;
            command.spawn()
        })?;
        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// What an administrator's wrapper reads and starts is not known.
#[cfg(target_os = "linux")]
fn is_script(program: &Path) -> bool {
    let mut start = [0; 2];
    std::fs::File::open(program)
        .and_then(|mut it| io::Read::read_exact(&mut it, &mut start))
        .is_ok()
        && start == *b"#!"
}

#[cfg(not(target_os = "linux"))]
pub(super) fn spawn(command: &mut Command, _: &Path, _: &[PathBuf]) -> io::Result<Child> {
    command.spawn()
}
