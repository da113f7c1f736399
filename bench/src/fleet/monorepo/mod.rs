//! Many Sources in one repository: what the first sync and a commit cost, and how soon a commit arrives.

mod cost;
mod members;
mod objects;
mod observe;
mod peer;
mod repository;
mod root;
mod scale;
pub(crate) mod soak;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};

use crate::figures::Figures;

const PARTS: [&str; 7] = ["cost", "objects", "peer", "scale", "root", "directories", "plan"];
const USAGE: &str = "usage: fleet monorepo [cost] [objects] [peer] [scale] [root] [directories] [plan] [--sources=N,…] [--objects=N,…] [--clusters=N]";

/// Runs the named parts, or all. At the default sizes, each writes its table on the performance page; `peer` only with Flux.
pub(super) async fn run(arguments: &[&str], realkube: &Path, scratch: &Path) -> anyhow::Result<()> {
    let (mut parts, mut sources, mut objects, mut clusters) = (Vec::new(), None, vec![20, 2_000], None);
    for argument in arguments {
        match argument.split_once('=') {
            Some(("--sources", list)) => sources = Some(parse_sizes(list)?),
            Some(("--objects", list)) => objects = parse_sizes(list)?,
            Some(("--clusters", count)) => clusters = Some(count.parse().context(USAGE)?),
            None if PARTS.contains(argument) => parts.push(*argument),
            Some(_) | None => bail!("unknown argument {argument:?}; {USAGE}"),
        }
    }
    ensure!(
        clusters.is_none_or(|it| it >= root::VARIANTS),
        "--clusters must be at least {}",
        root::VARIANTS
    );
    let (realkube, scratch) = (&realkube.canonicalize()?, scratch.canonicalize()?);
    let flux = std::env::var_os("TOMBOLO_FLUX_BIN").map(PathBuf::from);
    let flux = flux
        .map(|it| it.canonicalize().context("TOMBOLO_FLUX_BIN"))
        .transpose()?;
    let has_default_sizes = arguments.iter().all(|it| PARTS.contains(it));
    for part in if parts.is_empty() { PARTS.to_vec() } else { parts } {
        let (sizes, unit) = match part {
            "cost" => (sources.as_deref().unwrap_or(&[100, 2_000]), "Sources"),
            "objects" => (&objects[..], "objects"),
            "peer" => (sources.as_deref().unwrap_or(&[200]), "applications, Tombolo"),
            "root" | "directories" => (sources.as_deref().unwrap_or(&[200]), "Kustomizations"),
            "plan" => (sources.as_deref().unwrap_or(&[300]), "Kustomizations"),
            _ => (sources.as_deref().unwrap_or(&[10_000]), "Sources"),
        };
        let mut columns = Vec::new();
        for &size in sizes {
            let folder = &scratch.join(format!("{part}-{size}"));
            let figures = match part {
                "cost" => cost::run(size, realkube, folder).await,
                "objects" => objects::run(size, realkube, folder).await,
                "peer" => peer::tombolo(size, realkube, folder).await,
                "root" => root::variants(size, clusters.unwrap_or(500), realkube, folder).await,
                "directories" => root::directories(size, clusters.unwrap_or(500), realkube, folder).await,
                "plan" => root::plan(size, realkube, folder).await,
                _ => scale::run(size, clusters.unwrap_or(100), realkube, folder).await,
            };
            let logs = || format!("the logs are in {}", folder.display());
            columns.push((format!("{size} {unit}"), figures.with_context(logs)?));
            if let ("peer", Some(flux)) = (part, &flux) {
                let figures = peer::flux(size, flux, realkube, &folder.join("flux")).await;
                columns.push(("Flux".to_owned(), figures.with_context(logs)?));
            }
        }
        let table = Figures::print_columns(&Vec::from_iter(columns.iter().map(|it| (&*it.0, &it.1))));
        if has_default_sizes && (part != "peer" || flux.is_some()) {
            crate::page::write(&format!("fleet monorepo {part}"), "One run", &table)?;
        }
    }
    Ok(())
}

fn parse_sizes(list: &str) -> anyhow::Result<Vec<usize>> {
    let sizes: Result<_, _> = list
        .split(',')
        .map(|it| it.parse().map(NonZeroUsize::get))
        .collect();
    sizes.with_context(|| format!("{list:?} is not a list of positive numbers"))
}
