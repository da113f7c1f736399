//! Looks for deletion faults from outside: runs seeded histories against the built program, and judges what happens in
//! the members. A seed becomes a [`history`], the history a [`plan`], the [`driver`] runs that, and the [`judge`] decides.

mod driver;
mod fleet;
mod generate;
mod history;
mod judge;
mod model;
mod observed;
mod plan;
mod render;
mod script;
mod shrink;
mod watcher;

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Parser;
use rig::{lock, say};

use crate::driver::{Driver, Failure};
use crate::fleet::Fleet;
use crate::history::History;
use crate::plan::Step;
use crate::render::Renderer;
use crate::watcher::Watcher;

/// Run random histories of edits against a hub, and check every deletion in its members
#[derive(Clone, Debug, Parser)]
#[command(name = "cargo xtask explore", args_override_self = true)]
struct Options {
    #[command(flatten)]
    rig: rig::Options,
    /// Seeds and ranges, such as 3,10..20 [default: fresh seeds]
    #[arg(long, value_delimiter = ',', value_parser = parse_seeds)]
    seeds: Vec<std::ops::Range<u64>>,
    /// The number of fresh seeds
    #[arg(long, default_value_t = 20, conflicts_with = "seeds")]
    count: u64,
    /// The number of histories that run at a time
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u16).range(1..))]
    concurrency: u16,
    /// Start no history after this many minutes. The credentials for simulated members last an hour
    #[arg(long, default_value_t = 45)]
    minutes: u64,
    /// Start no history after this many different faults
    #[arg(long)]
    max_faults: Option<usize>,
    /// Run up to this many shorter histories for each different fault
    #[arg(long, default_value_t = 0)]
    shrink: usize,
    /// Explore commits that change several applications, with roots, waves and relabels. With --real, a member also goes offline
    #[arg(long)]
    commits: bool,
    /// Go on after a wrong deletion, to see what it does to the workloads
    #[arg(long, requires = "commits")]
    ignore_deletions: bool,
    /// End the hub with SIGKILL after every so many seconds, and start it again
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(10..))]
    kill_every: Option<u64>,
    /// The number of members. Only histories with waves use more than the first [default: 2, or 1 with only --real]
    #[arg(long, conflicts_with = "commits", value_parser = clap::value_parser!(u16).range(1..=2))]
    members: Option<u16>,
    /// Write the scripts of failures into this directory instead of printing them
    #[arg(long)]
    scripts: Option<PathBuf>,
}

impl Options {
    fn members(&self) -> u16 {
        self.members
            .unwrap_or(if self.rig.real && !self.commits { 1 } else { 2 })
    }
}

fn parse_seeds(text: &str) -> Result<std::ops::Range<u64>, std::num::ParseIntError> {
    match text.split_once("..") {
        Some((first, end)) => Ok(first.parse()?..end.parse()?),
        None => text.parse().map(|seed: u64| seed..seed.saturating_add(1)),
    }
}

fn main() -> ExitCode {
    match explore(Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            say(&format!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn explore(mut options: Options) -> anyhow::Result<()> {
    if options.seeds.is_empty() {
        let first = RandomState::new().hash_one(0) % 1_000_000_000;
        options.seeds.push(first..first + options.count);
    }
    let fleet = Fleet::start(&options)?;
    say(&format!(
        "seeds {:?}, in {}",
        options.seeds,
        fleet.rig.path("").display()
    ));
    let bind = if options.rig.real {
        rig::volumes::provision
    } else {
        rig::volumes::set_bound
    };
    let watcher = Watcher::start(&fleet.hub, &fleet.members, bind);
    let run = Run {
        options: &fleet.options,
        fleet: &fleet,
        watcher: &watcher,
        started: AtomicUsize::new(0),
        faults: Mutex::default(),
    };
    let seeds = Mutex::new(options.seeds.iter().cloned().flatten());
    let work = || {
        std::iter::from_fn(|| lock(&seeds).next())
            .take_while(|_| run.may_go_on())
            .try_fold(0, |count, seed| run.explore(seed).map(|()| count + 1))
    };
    let histories = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..options.concurrency).map(|_| scope.spawn(work)).collect();
        if let Some(seconds) = options.kill_every {
            let mut due = watcher.now() + Duration::from_secs(seconds);
            while !workers.iter().all(|it| it.is_finished()) {
                rig::pause(Duration::from_secs(1));
                if watcher.now() > due {
                    say("killing the hub");
                    fleet.crash()?;
                    due = watcher.now() + Duration::from_secs(seconds);
                }
            }
        }
        workers
            .into_iter()
            .map(|it| it.join().ok().context("a history has panicked")?)
            .sum::<anyhow::Result<usize>>()
    })?;
    let faults = lock(&run.faults);
    let failed: usize = faults.values().map(Vec::len).sum();
    say(&format!(
        "\n{histories} histories in {} s, of which {failed} failed",
        watcher.now().as_secs()
    ));
    for (signature, seeds) in faults.iter() {
        say(&format!("  {signature}: seeds {seeds:?}"));
    }
    ensure!(histories > 0, "no history was run");
    ensure!(faults.is_empty(), "{} different faults", faults.len());
    Ok(())
}

struct Run<'a> {
    options: &'a Options,
    fleet: &'a Fleet,
    watcher: &'a Watcher,
    /// Numbers the histories, including the attempts to shrink one.
    started: AtomicUsize,
    /// The seeds that failed, by signature.
    faults: Mutex<BTreeMap<String, Vec<u64>>>,
}

impl Run<'_> {
    fn has_time(&self) -> bool {
        self.watcher.now() < Duration::from_secs(self.options.minutes.saturating_mul(60))
            && self.watcher.check().is_ok()
    }

    fn may_go_on(&self) -> bool {
        self.has_time()
            && self
                .options
                .max_faults
                .is_none_or(|it| lock(&self.faults).len() < it)
    }

    fn explore(&self, seed: u64) -> anyhow::Result<()> {
        let (options, start) = (self.options, self.watcher.now());
        let history = if options.commits {
            generate::refactorings(seed, options.rig.real)
        } else {
            generate::history(seed)
        };
        let Some(mut shortest) = self.attempt(&history) else {
            say(&format!(
                "seed {seed}: passed in {} s",
                (self.watcher.now() - start).as_secs()
            ));
            return Ok(());
        };
        let (_, steps, failure) = &shortest;
        let (signature, step) = (failure.signature.clone(), failure.step);
        let titles = steps[..=step]
            .iter()
            .enumerate()
            .map(|(index, it)| format!("\n  {}. {}", index + 1, it.title));
        say(&format!(
            "seed {seed}: FAULT {signature}\n  {}\n  {:?}{}",
            failure.detail,
            history.settings,
            titles.collect::<String>()
        ));
        let is_first = {
            let mut faults = lock(&self.faults);
            let seeds = faults.entry(signature.clone()).or_default();
            seeds.push(seed);
            seeds.len() == 1
        };
        if is_first {
            let edits = history.edits.into_iter().take(step + 1).collect();
            shrink::shrink(History { edits, ..history }, self.options.shrink, |candidate| {
                let outcome = self.has_time().then(|| self.attempt(candidate)).flatten();
                outcome
                    .filter(|it| it.2.signature == signature)
                    .map(|it| shortest = it)
                    .is_some()
            });
        }
        let script = script::script(self.options, &shortest.0, &shortest.1, &shortest.2);
        match &self.options.scripts {
            Some(directory) => std::fs::create_dir_all(directory)
                .and_then(|()| std::fs::write(directory.join(format!("{seed}.sh")), script))
                .with_context(|| format!("cannot write to {}", directory.display()))?,
            None if is_first => say(&script),
            None => {}
        }
        Ok(())
    }

    fn attempt(&self, history: &History) -> Option<(Renderer, Vec<Step>, Failure)> {
        let id = format!("h{}", self.started.fetch_add(1, Ordering::Relaxed));
        let renderer = Renderer {
            id,
            settings: history.settings.clone(),
            is_real: self.options.rig.real,
        };
        let steps = plan::plan(&history.edits, &renderer);
        let failure = Driver::new(self.fleet, self.watcher, &renderer).run(&steps)?;
        Some((renderer, steps, failure))
    }
}
