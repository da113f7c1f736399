//! Plays one scenario to a tool or a root, and compares or records the states.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use rig::{output, pause};
use serde_json::{Value, json};

use crate::clusters::{Clusters, ID_PREFIX};
use crate::scenario::{Lines, Scenario, Step};

const POLL: Duration = Duration::from_millis(500);
/// How long a state must last to count as the result of a step, and how long while the player says that it is busy.
const QUIET: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(8)];
/// The same for a recording, which has no state to wait for. It exceeds the scenarios' timeouts.
const QUIET_FOR_RECORDING: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(40)];

/// What a player reports of a scenario.
#[derive(Debug, Default)]
pub(crate) struct Report {
    /// Whether each application is ready, by its name without the scenario's ID and the cluster. The top one is left out.
    pub(crate) ready: BTreeMap<String, bool>,
    /// Whether it may yet act on the step. A player that waits for an object that never gets ready stays busy.
    pub(crate) is_busy: bool,
    /// Why applications are not ready.
    pub(crate) messages: Vec<String>,
}

impl Report {
    /// Adds a part of an application.
    pub(crate) fn add(&mut self, id: &str, name: &str, is_ready: bool, message: &Value) {
        let short = name.trim_start_matches(id).trim_start_matches('-');
        let short = short
            .trim_end_matches("-in-cluster")
            .trim_end_matches("-member-2");
        if !["", "top"].contains(&short) {
            *self.ready.entry(short.to_owned()).or_insert(true) &= is_ready;
        }
        self.messages
            .extend((!is_ready).then(|| format!("{name}: {message}")));
    }
}

/// Flux, Argo CD or a hub.
pub(crate) trait Player: Sync {
    fn clusters(&self) -> &Clusters;

    /// Returns the URL of a scenario's repository.
    fn url(&self, play: &Play<'_>) -> String {
        format!("file://{}", play.repository().display())
    }

    /// Points it at the directory `top` of the first commit.
    fn add(&self, play: &Play<'_>) -> anyhow::Result<()>;

    /// Has it do now what it would do at its next interval.
    fn refresh(&self, play: &Play<'_>) -> anyhow::Result<()>;

    /// Syncs an application by hand.
    fn sync(&self, _: &Play<'_>, name: &str) -> anyhow::Result<()> {
        bail!("{name} cannot be synced by hand")
    }

    fn report(&self, play: &Play<'_>) -> anyhow::Result<Report>;
}

pub(crate) struct Play<'a> {
    player: &'a dyn Player,
    pub(crate) scenario: &'a Scenario,
    /// Also the name of its namespace, and `$NS` in its files.
    pub(crate) id: String,
    /// How long a step may take.
    patience: Duration,
}

impl<'a> Play<'a> {
    pub(crate) fn new(
        player: &'a dyn Player,
        scenario: &'a Scenario,
        index: usize,
        patience: Duration,
    ) -> Self {
        Self {
            player,
            scenario,
            id: format!("{ID_PREFIX}{index:03}"),
            patience,
        }
    }

    pub(crate) fn repository(&self) -> PathBuf {
        self.player
            .clusters()
            .rig
            .path(&format!("git/repos/{}.git", self.id))
    }

    fn substitute(&self, text: &str) -> String {
        text.replace("$NS", &self.id)
            .replace("$URL", &self.player.url(self))
    }

    pub(crate) fn git(&self, line: &str) -> anyhow::Result<String> {
        let mut git = self.player.clusters().rig.command("git");
        git.current_dir(self.repository()).args([
            "-c",
            "user.name=Twins",
            "-c",
            "user.email=twins@example.com",
        ]);
        Ok(output(git.args(line.split(' ')), "")?.trim().to_owned())
    }

    fn commit(&self, step: &Step) -> anyhow::Result<()> {
        for (path, content) in &step.files {
            let path = self.repository().join(path);
            std::fs::create_dir_all(path.parent().context("a file has no name")?)?;
            let documents = rig::list(content)
                .iter()
                .map(|it| format!("---\n{}", codec::yaml::to_string(it)));
            match content {
                Value::Null => std::fs::remove_file(path)?,
                Value::String(text) => std::fs::write(path, self.substitute(text))?,
                Value::Array(_) => std::fs::write(path, self.substitute(&String::from_iter(documents)))?,
                Value::Bool(_) | Value::Number(_) | Value::Object(_) => bail!("{content} is not a file"),
            }
        }
        ["init -q --template= -b main", "add -A", "commit -q -m Edit"]
            .iter()
            .try_for_each(|it| self.git(it).map(drop))
    }

    fn act(&self, index: usize, step: &Step) -> anyhow::Result<()> {
        let clusters = self.player.clusters();
        for api in clusters.apis.iter().filter(|_| index == 0) {
            api.request(
                "POST",
                "/api/v1/namespaces",
                Some(&json!({"metadata": {"name": self.id}})),
            )?;
        }
        for line in &step.kubectl {
            clusters.kubectl(&self.substitute(&format!("-n $NS {line}")), "")?;
        }
        if !step.files.is_empty() {
            self.commit(step)?;
        }
        match &step.sync {
            Some(name) => self.player.sync(self, &format!("{}-{name}", self.id)),
            None if index == 0 => self.player.add(self),
            None => self.player.refresh(self),
        }
    }

    /// Returns the first state that `is_result` and lasts, or else the last one.
    fn settle(
        &self,
        quiet: [Duration; 2],
        is_result: impl Fn(&Lines) -> bool,
    ) -> anyhow::Result<(Lines, Report)> {
        let (start, mut last, mut since) = (Instant::now(), (Lines::new(), true), Instant::now());
        loop {
            let (report, clusters) = (self.player.report(self)?, self.player.clusters());
            let lines = clusters.observe(&self.id, |it| it.lines(&self.id, &report.ready))?;
            let is_busy = report.is_busy || lines.iter().any(|it| it.ends_with(" terminating"));
            let state = (lines, is_busy);
            if state.0 != last.0 || state.1 != last.1 && start.elapsed() < quiet[1] {
                (last, since) = (state, Instant::now());
            } else if since.elapsed() > quiet[usize::from(is_busy)] && is_result(&last.0)
                || start.elapsed() > self.patience
            {
                clusters.observe(&self.id, |it| it.end_step())?;
                return Ok((last.0, report));
            }
            pause(POLL);
        }
    }

    pub(crate) fn record(&self) -> anyhow::Result<()> {
        let mut states = Vec::new();
        for (index, step) in self.scenario.steps.iter().enumerate() {
            self.act(index, step).context(step.title.clone())?;
            let (state, report) = self.settle(QUIET_FOR_RECORDING, |_| true)?;
            report
                .messages
                .iter()
                .for_each(|it| rig::say(&format!("  {}, {}: {it}", self.scenario.name, step.title)));
            states.push(state);
        }
        self.scenario.record(&states)
    }

    pub(crate) fn compare(&self, is_root: bool) -> anyhow::Result<()> {
        let mut problems = Vec::new();
        for (index, (step, expected)) in self
            .scenario
            .steps
            .iter()
            .zip(self.scenario.expected(is_root)?)
            .enumerate()
        {
            self.act(index, step).context(step.title.clone())?;
            let (found, report) = self.settle(QUIET, |it| *it == expected)?;
            if found != expected {
                problems.push(format!("\n  # {}", step.title));
                problems.extend(
                    expected
                        .iter()
                        .filter(|it| !found.contains(it))
                        .map(|it| format!("  - {it}")),
                );
                problems.extend(
                    found
                        .iter()
                        .filter(|it| !expected.contains(it))
                        .map(|it| format!("  + {it}")),
                );
                problems.extend(report.messages.iter().map(|it| format!("    {it}")));
            }
        }
        anyhow::ensure!(problems.is_empty(), "{}", problems.join("\n"));
        Ok(())
    }
}
