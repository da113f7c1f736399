//! The machine: files below its root directory, systemctl and crictl. The entry type is [`Host`].

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::{Error, HostArgs};

/// systemd's search path for programs. After a chroot, `PATH` is still the container image's.
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The machine. Paths are given as they are on a real node.
pub(crate) struct Host {
    /// The root directory, without a trailing slash, so empty for `/`.
    root: String,
    pub(crate) systemctl: PathBuf,
    crictl: Option<PathBuf>,
}

impl Host {
    /// Creates the host, first entering the `--chroot` directory if set.
    pub(crate) fn enter(args: &HostArgs) -> Result<Self, Error> {
        if let Some(root) = &args.chroot {
            let entered = std::os::unix::fs::chroot(root).and_then(|()| std::env::set_current_dir("/"));
            entered.map_err(Error::file("change the root directory to", root))?;
        }
        let root = args.root.as_deref().unwrap_or(Path::new("/"));
        let root = root.canonicalize().map_err(Error::file("open", root))?;
        let root = root.to_string_lossy().trim_end_matches('/').to_owned();
        // systemd splits the kubelet's flags at white space.
        if !root.chars().all(|c| c.is_alphanumeric() || "/._-+@".contains(c)) {
            return Err(Error::PreconditionFailed(format!(
                "--root {root:?} may contain only letters, digits and /._-+@"
            )));
        }
        Ok(Self {
            systemctl: args.systemctl.clone().unwrap_or_else(|| "systemctl".into()),
            crictl: args
                .crictl
                .clone()
                .or_else(|| root.is_empty().then(|| "crictl".into())),
            root,
        })
    }

    pub(crate) fn path(&self, path: &str) -> String {
        format!("{}{path}", self.root)
    }

    pub(crate) fn exists(&self, path: &str) -> bool {
        fs::symlink_metadata(self.path(path)).is_ok()
    }

    /// The text of a file, if there is one.
    pub(crate) fn read(&self, path: &str) -> Result<Option<String>, Error> {
        let path = PathBuf::from(self.path(path));
        match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(Error::file("read", &path)),
        }
    }

    /// Replaces a file atomically and durably. An existing file keeps its mode, and a symbolic link is followed rather
    /// than replaced.
    pub(crate) fn write(&self, path: &str, mode: u32, mut content: impl Read) -> Result<(), Error> {
        let path = PathBuf::from(self.path(path));
        let path = path.canonicalize().unwrap_or(path);
        let mode = fs::metadata(&path).map_or(mode, |old| old.permissions().mode());
        let (directory, temporary) = (path.parent().unwrap_or(&path), path.with_added_extension("new"));
        let mut replace = || {
            if !path.starts_with(self.path("/")) {
                return Err(io::Error::other(
                    "a symbolic link inside --root points to this path outside it",
                ));
            }
            fs::create_dir_all(directory)?;
            let mut options = OpenOptions::new();
            let mut file = options
                .write(true)
                .create(true)
                .truncate(true)
                .mode(mode)
                .open(&temporary)?;
            let written = io::copy(&mut content, &mut file)
                .and_then(|_| file.set_permissions(Permissions::from_mode(mode)))
                .and_then(|()| file.sync_all())
                .and_then(|()| fs::rename(&temporary, &path));
            written.or_else(|error| fs::remove_file(&temporary).and(Err(error)))?;
            File::open(directory)?.sync_all()
        };
        replace().map_err(Error::file("write", &path))
    }

    /// Creates, replaces or removes the directory entry `path` with `change`, durably.
    pub(crate) fn change_entry(
        &self,
        path: &str,
        change: impl FnOnce(&Path) -> io::Result<()>,
    ) -> Result<(), Error> {
        let path = PathBuf::from(self.path(path));
        let changed = change(&path).and_then(|()| File::open(path.parent().unwrap_or(&path))?.sync_all());
        changed.map_err(Error::file("change", &path))
    }

    /// Removes a file or a whole directory, if it exists. A mount point is emptied.
    pub(crate) fn remove(&self, path: &str) -> Result<(), Error> {
        let path = PathBuf::from(self.path(path));
        let removed = match fs::symlink_metadata(&path) {
            Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(&path),
            Ok(_) => fs::remove_file(&path),
            Err(error) => Err(error),
        };
        match removed {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ResourceBusy) => Ok(()),
            removed => removed.map_err(Error::file("remove", &path)),
        }
    }

    pub(crate) fn remove_if_empty(&self, directory: &str) -> Result<(), Error> {
        let is_empty = fs::read_dir(self.path(directory)).is_ok_and(|mut entries| entries.next().is_none());
        if is_empty { self.remove(directory) } else { Ok(()) }
    }

    /// Writes all that is cached for a directory's filesystem to disk.
    pub(crate) fn sync_filesystem(&self, directory: &str) -> Result<(), Error> {
        let path = PathBuf::from(self.path(directory));
        let sync = |directory: File| {
            #[cfg(target_os = "linux")]
            rustix::fs::syncfs(&directory)?;
            directory.sync_all()
        };
        File::open(&path)
            .and_then(sync)
            .map_err(Error::file("sync", &path))
    }

    pub(crate) fn systemctl(&self, args: &[&str]) -> Result<(), Error> {
        run(&self.systemctl, args).map(drop)
    }

    pub(crate) fn crictl(&self, args: &[&str]) -> Result<Vec<u8>, Error> {
        let missing = || Error::PreconditionFailed("--root needs --crictl to restart containers".to_owned());
        run(self.crictl.as_ref().ok_or_else(missing)?, args)
    }
}

/// Runs a program and returns its standard output.
pub(crate) fn run(program: &Path, args: &[&str]) -> Result<Vec<u8>, Error> {
    Ok(output(shielded(program).args(args))?.stdout)
}

/// Returns a command that the terminal's signals do not reach. A hangup sends several, and must not break the undoing.
pub(crate) fn shielded(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.process_group(0);
    command
}

/// Runs a command, which must succeed.
pub(crate) fn output(command: &mut Command) -> Result<Output, Error> {
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    if !path.is_empty() {
        path.push(":");
    }
    path.push(SYSTEM_PATH);
    // If systemctl detected a chroot, it would ignore the request and report success.
    command.env("PATH", path).env("SYSTEMD_IGNORE_CHROOT", "1");
    let output = match command.stdin(Stdio::null()).output() {
        Ok(output) if output.status.success() => return Ok(output),
        Ok(output) => format!(
            "{} ({})",
            String::from_utf8_lossy(&output.stderr).trim(),
            output.status
        ),
        Err(error) => error.to_string(),
    };
    let words = [command.get_program()].into_iter().chain(command.get_args());
    Err(Error::Command {
        command: Vec::from_iter(words.map(|word| word.to_string_lossy())).join(" "),
        output,
    })
}
