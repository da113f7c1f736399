//! A shell into which the `sh` blocks of a page are typed, one command at a time.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use e2e::{Site, wait_for};

pub(super) const LIMIT: Duration = Duration::from_secs(300);

/// The start of a command, and what its output must have. The command is repeated until it does, as a person would
/// repeat it; one in the background is waited for.
pub(super) type Expectation<'a> = (&'a str, &'a [&'a str]);

pub(super) fn checkout() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Its home and working directory has `examples`. What it starts ends with the site.
pub(super) struct Terminal {
    shell: Child,
    pub(super) home: PathBuf,
    typed: usize,
}

impl Terminal {
    pub(super) fn open(site: &Site) -> Self {
        let home = site.folder.join("home");
        for folder in ["bin", ".kube", ".output"] {
            fs::create_dir_all(home.join(folder)).unwrap();
        }
        for (target, link) in [
            (site.bench.binary.clone(), "bin/tombolo"),
            (site.folder.join("bin/kubectl"), "bin/kubectl"),
            (site.folder.join("bin/helm4"), "bin/helm"),
            (checkout().join("examples"), "examples"),
        ] {
            symlink(target.canonicalize().unwrap(), home.join(link)).unwrap();
        }
        let path = format!("{}/bin:{}", home.display(), std::env::var("PATH").unwrap());
        let shell = Command::new("bash")
            .args(["-o", "pipefail"])
            .env_clear()
            .envs([("HOME", home.as_path()), ("PATH", path.as_ref())])
            .envs(std::env::vars_os().filter(|(name, _)| name == "GOGC"))
            .env("KUBECONFIG", home.join("unset"))
            .current_dir(&home)
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        Self {
            shell,
            home,
            typed: 0,
        }
    }

    /// Adds the charts, and the programs and scripts of the tests. Helm warns of symbolic links.
    pub(super) fn with_charts(site: &Site) -> Self {
        let mut terminal = Self::open(site);
        terminal.run(&format!(
            "CHECKOUT={:?}; cp -r $CHECKOUT/deploy . && PATH=$PATH:{:?}/bin:$CHECKOUT/tests/realkube",
            checkout(),
            site.folder
        ));
        terminal
    }

    /// Types the commands of a page that follow a heading, up to the next one of its level.
    /// A command must exit with 0, or with 1 if its comment says "exits with 1".
    pub(super) fn follow(&mut self, page: &str, heading: &str, expectations: &[Expectation<'_>]) {
        let mut expectations = expectations.iter().peekable();
        for command in commands(page, heading) {
            match expectations.next_if(|(start, _)| command.starts_with(start)) {
                Some((_, words)) => self.until(&command, words),
                None => self.run(&command),
            };
        }
        assert_eq!(expectations.next(), None, "{page}, {heading}: no such command");
    }

    pub(super) fn run(&mut self, command: &str) -> String {
        self.try_run(command)
            .unwrap_or_else(|output| panic!("{command}\n{output}"))
    }

    pub(super) fn until(&mut self, command: &str, words: &[&str]) -> String {
        let is_background = command.split(" #").next().unwrap().trim_end().ends_with('&');
        if is_background {
            self.run(command);
        }
        wait_for(command, LIMIT, || {
            let output = if is_background {
                self.output()
            } else {
                self.try_run(command)?
            };
            // Columns are as wide as their widest cell.
            let compact = output.split_whitespace().collect::<Vec<_>>().join(" ");
            match words.iter().find(|word| !compact.contains(*word)) {
                None => Ok(output),
                Some(word) => {
                    std::thread::park_timeout(Duration::from_millis(850));
                    Err(format!("no {word:?} in:\n{output}"))
                }
            }
        })
    }

    fn try_run(&mut self, command: &str) -> Result<String, String> {
        self.typed += 1;
        let file = self.home.join(format!(".output/{}", self.typed));
        let line = format!(
            "{{ {command}\n}} >'{0}' 2>&1 </dev/null; echo $? >'{0}.code'\n",
            file.display()
        );
        self.shell
            .stdin
            .as_mut()
            .unwrap()
            .write_all(line.as_bytes())
            .unwrap();
        let code = wait_for(command, LIMIT, || {
            let code = fs::read_to_string(file.with_extension("code")).unwrap_or_default();
            code.trim().parse::<u8>().map_err(|_| self.output())
        });
        let output = self.output();
        #[expect(clippy::print_stderr, reason = "to write the pages' sample output")]
        if std::env::var_os("TOMBOLO_TRANSCRIPT").is_some() {
            eprintln!("$ {command}\n{output}");
        }
        if code == u8::from(command.contains("exits with 1")) {
            Ok(output)
        } else {
            Err(format!("exit code {code}:\n{output}"))
        }
    }

    fn output(&self) -> String {
        fs::read_to_string(self.home.join(format!(".output/{}", self.typed))).unwrap_or_default()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        drop(self.shell.kill());
        drop(self.shell.wait());
    }
}

fn commands(page: &str, heading: &str) -> Vec<String> {
    let text = fs::read_to_string(checkout().join(page)).unwrap();
    let level = format!("\n{} ", heading.split(' ').next().unwrap());
    let (_, rest) = text
        .split_once(&format!("{heading}\n"))
        .unwrap_or_else(|| panic!("{page} has no {heading}"));
    let section = rest.split(&level).next().unwrap();
    let blocks = section
        .split("```sh\n")
        .skip(1)
        .map(|block| block.split("```").next().unwrap());
    let (mut commands, mut command) = (Vec::new(), String::new());
    for line in blocks.flat_map(str::lines).filter(|line| !line.is_empty()) {
        command.push_str(line);
        let parsed = Command::new("bash")
            .args(["-n", "-c", &command])
            .output()
            .unwrap();
        if parsed.status.success() && !line.ends_with('\\') {
            commands.push(std::mem::take(&mut command));
        } else {
            command.push('\n');
        }
    }
    assert!(
        command.is_empty() && !commands.is_empty(),
        "{page}, {heading}: {command:?}"
    );
    commands
}
