//! Checks that a root does what Flux or Argo CD does. A [`scenario`] is a history of commits. It is played to the real controllers,
//! whose results are recorded, and to a root, which must have the same results after each step.

mod argocd;
mod clusters;
#[cfg(test)]
mod coverage;
mod flux;
mod play;
mod root;
mod scenario;
mod state;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use clap::Parser;
use rig::{Rig, lock, say};

use crate::play::{Play, Player};
use crate::scenario::{Scenario, Tool};

/// Play histories of commits to a root, and compare the results with those recorded from Flux and Argo CD
#[derive(Debug, Parser)]
#[command(name = "cargo xtask twins", args_override_self = true)]
struct Options {
    /// Parts of the names of the scenarios, such as argocd/hooks [default: all]
    names: Vec<String>,
    /// Play them to the real controllers instead
    #[arg(long)]
    original: bool,
    /// Record the results of the real controllers
    #[arg(long, requires = "original")]
    record: bool,
    /// The directory with Argo CD's CRDs, for --original
    #[arg(long, default_value = "../shared/compat/crds/argocd")]
    argocd_crds: PathBuf,
    /// The number of scenarios that run at a time
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..))]
    concurrency: u16,
    /// The seconds that a step may take
    #[arg(long, default_value_t = 120)]
    patience: u64,
    #[command(flatten)]
    rig: rig::Options,
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            say(&format!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> anyhow::Result<()> {
    let (start, mut all) = (Instant::now(), scenario::load()?);
    all.retain(|it| options.names.is_empty() || options.names.iter().any(|part| it.name.contains(part)));
    ensure!(!all.is_empty(), "no scenario has such a name");
    // The long ones go first.
    all.sort_by_key(|it| std::cmp::Reverse(it.steps.len()));
    let mut failed = Vec::new();
    if options.original {
        // Argo CD's impersonation is a setting for all its Applications.
        for group in [(Tool::Flux, false), (Tool::Argocd, false), (Tool::Argocd, true)] {
            let own = Vec::from_iter(all.iter().filter(|it| (it.tool, it.impersonates()) == group));
            if own.is_empty() {
                continue;
            }
            let rig = Rig::new("twins", &options.rig)?;
            failed.extend(match group {
                (Tool::Flux, _) => play_all(options, &flux::Flux::start(rig)?, &own)?,
                (Tool::Argocd, impersonates) => play_all(
                    options,
                    &argocd::Argocd::start(rig, &options.argocd_crds, impersonates)?,
                    &own,
                )?,
            });
        }
    } else {
        let root = root::Root::start(Rig::new("twins", &options.rig)?)?;
        failed = play_all(options, &root, &Vec::from_iter(&all))?;
    }
    say(&format!(
        "{} scenarios in {} s",
        all.len(),
        start.elapsed().as_secs()
    ));
    ensure!(failed.is_empty(), "{} differ: {}", failed.len(), failed.join(" "));
    Ok(())
}

/// Returns the names of the scenarios that fail.
fn play_all(options: &Options, player: &dyn Player, all: &[&Scenario]) -> anyhow::Result<Vec<String>> {
    say(&format!("in {}", player.clusters().rig.path("").display()));
    let (queue, failed) = (Mutex::new(all.iter().enumerate()), Mutex::new(Vec::new()));
    let work = || {
        for (index, scenario) in std::iter::from_fn(|| lock(&queue).next()) {
            let (start, play) = (
                Instant::now(),
                Play::new(player, scenario, index, Duration::from_secs(options.patience)),
            );
            match if options.record {
                play.record()
            } else {
                play.compare(!options.original)
            } {
                Ok(()) => say(&format!(
                    "{}: done in {} s",
                    scenario.name,
                    start.elapsed().as_secs()
                )),
                Err(error) => {
                    say(&format!("{} ({}): FAILED: {error:#}", scenario.name, play.id));
                    lock(&failed).push(scenario.name.clone());
                }
            }
        }
    };
    std::thread::scope(|scope| {
        let workers = Vec::from_iter((0..options.concurrency).map(|_| scope.spawn(work)));
        workers
            .into_iter()
            .try_for_each(|it| it.join().ok().context("a scenario has panicked"))
    })?;
    Ok(std::mem::take(&mut lock(&failed)))
}
