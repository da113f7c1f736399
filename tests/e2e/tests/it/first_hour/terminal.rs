//! A shell into which the `sh` and `console` blocks of a page are typed, one command at a time.
//! In a `console` block, commands start with `$ `, and the other lines are output that is checked.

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
    /// The commands that were started in the background, with the files of their output.
    background: Vec<(String, PathBuf)>,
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
            background: Vec::new(),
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
        for Step { command, shown } in section(page, heading) {
            match expectations.next_if(|(start, _)| command.starts_with(start)) {
                Some((_, words)) => self.until_shown(&command, words, &shown),
                None if !shown.is_empty() => self.until_shown(&command, &[], &shown),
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
        self.until_shown(command, words, &[])
    }

    /// Repeats `command` until its output has all `words`, and a [match](line_matches) for each line of `shown`.
    pub(super) fn until_shown(&mut self, command: &str, words: &[&str], shown: &[String]) -> String {
        let is_background = is_background(command);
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
            let missing_word = words.iter().copied().find(|word| !compact.contains(word));
            let missing_line = shown
                .iter()
                .find(|line| !output.lines().any(|actual| line_matches(line, actual)));
            match missing_word.or(missing_line.map(String::as_str)) {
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
        if is_background(command) {
            self.background.push((command.to_owned(), file.clone()));
        }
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

fn is_background(command: &str) -> bool {
    command.split(" #").next().unwrap().trim_end().ends_with('&')
}

impl Drop for Terminal {
    #[expect(
        clippy::print_stderr,
        reason = "the cause of a failure may be in the background"
    )]
    fn drop(&mut self) {
        for (command, file) in self.background.iter().filter(|_| std::thread::panicking()) {
            let output = fs::read_to_string(file).unwrap_or_default();
            let lines = Vec::from_iter(output.lines());
            eprintln!(
                "$ {command}\n{}",
                lines[lines.len().saturating_sub(5)..].join("\n")
            );
        }
        drop(self.shell.kill());
        drop(self.shell.wait());
    }
}

/// A command of a page, with the lines of output that the page shows for it.
pub(super) struct Step {
    pub(super) command: String,
    pub(super) shown: Vec<String>,
}

fn section(page: &str, heading: &str) -> Vec<Step> {
    let text = fs::read_to_string(checkout().join(page)).unwrap();
    let level = format!("\n{} ", heading.split(' ').next().unwrap());
    let (_, rest) = text
        .split_once(&format!("{heading}\n"))
        .unwrap_or_else(|| panic!("{page} has no {heading}"));
    let section = rest.split(&level).next().unwrap();
    let steps: Vec<Step> = blocks(section)
        .filter(|(language, _)| ["sh", "console"].contains(language))
        .flat_map(|(language, block)| steps(language, block))
        .collect();
    assert!(!steps.is_empty(), "{page}, {heading}: no commands");
    steps
}

/// The language and content of each fenced code block.
pub(super) fn blocks(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split("```")
        .skip(1)
        .step_by(2)
        .filter_map(|block| block.split_once('\n'))
}

pub(super) fn steps(language: &str, block: &str) -> Vec<Step> {
    let (mut steps, mut command) = (Vec::<Step>::new(), String::new());
    for line in block.lines().filter(|line| !line.is_empty()) {
        let prompt = if language == "console" && command.is_empty() {
            "$ "
        } else {
            ""
        };
        let Some(line) = line.strip_prefix(prompt) else {
            steps.last_mut().unwrap().shown.push(line.to_owned());
            continue;
        };
        command.push_str(line);
        let parsed = Command::new("bash")
            .args(["-n", "-c", &command])
            .output()
            .unwrap();
        if parsed.status.success() && !line.ends_with('\\') {
            steps.push(Step {
                command: std::mem::take(&mut command),
                shown: Vec::new(),
            });
        } else {
            command.push('\n');
        }
    }
    assert!(command.is_empty(), "incomplete command: {command}");
    steps
}

/// Whether `actual` has each word of `shown`, in any order, because messages list clusters in any order.
/// Ages, times, hashes, generated names and words with `…` are skipped. A duration after a colon is a value, not an age.
fn line_matches(shown: &str, actual: &str) -> bool {
    let is_separator = |it: char| it.is_whitespace() || "(),".contains(it);
    let mut unmatched: Vec<&str> = actual.split(is_separator).collect();
    let mut previous = "";
    shown
        .split(is_separator)
        .filter(|word| !word.is_empty())
        .all(|word| {
            let is_time = word.starts_with(char::is_numeric)
                && (word.contains('Z') || word.ends_with(['s', 'm']) && !previous.ends_with(':'));
            let has_hash = word
                .split(|it: char| !it.is_alphanumeric())
                .any(|part| part.len() >= 8 && part.contains(char::is_numeric));
            previous = word;
            if is_time || has_hash || word.contains('…') || word.contains("clusternet-") {
                return true;
            }
            let position = unmatched.iter().position(|it| *it == word);
            position.map(|index| unmatched.swap_remove(index)).is_some()
        })
}

#[test]
fn shown_output_may_differ_only_in_what_varies() {
    assert!(line_matches(
        "web 3/3 8s main@1a2b3c4d (a, b)",
        "web  3/3  2m1s  main@77c0a1f2 (b, a)"
    ));
    assert!(!line_matches("web 3 3", "web 3 2"));
    assert!(!line_matches("timeout: 30s", "timeout: 10s"));
}
