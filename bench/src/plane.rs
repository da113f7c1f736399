//! `bench api`: every phase on a fresh server of each kind, and the page that comes of it.

use std::path::Path;

use anyhow::{Context as _, bail};

use crate::report::Report;
use crate::servers::{Kind, Server};
use crate::{phases, scale};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Requests,
    Objects,
    Watches,
    Heartbeats,
    Flood,
}

impl Phase {
    const ALL: [Self; 5] = [
        Self::Requests,
        Self::Objects,
        Self::Watches,
        Self::Heartbeats,
        Self::Flood,
    ];

    fn parse(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|phase| format!("{phase:?}").eq_ignore_ascii_case(name))
    }

    fn servers(self) -> &'static [Kind] {
        match self {
            Self::Requests => &Kind::ALL,
            Self::Watches | Self::Heartbeats | Self::Flood => &[Kind::Tombolo, Kind::Kubernetes],
            // Filling etcd would take half of the time that a run may have.
            Self::Objects => &[Kind::Tombolo],
        }
    }

    async fn run(
        self,
        kind: Kind,
        realkube: &Path,
        folder: &Path,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        std::fs::create_dir_all(folder)?;
        let server = Server::start(kind, realkube, folder);
        match self {
            Self::Requests => phases::run(&server.await?, report).await,
            Self::Objects => scale::objects(server.await?, realkube, folder, report).await,
            Self::Watches => scale::watches(&server.await?, report).await,
            Self::Heartbeats => scale::heartbeats(&server.await?, report).await,
            Self::Flood => scale::flood(&server.await?, report).await,
        }
    }
}

/// Measures the servers and phases that are named, or all. Only a run of everything writes the page.
#[expect(clippy::print_stdout, reason = "the result of a command line tool")]
pub(crate) async fn run(names: &[&str], realkube: &Path, scratch: &Path) -> anyhow::Result<()> {
    let kinds: Vec<Kind> = names.iter().copied().filter_map(Kind::parse).collect();
    let phases: Vec<Phase> = names.iter().copied().filter_map(Phase::parse).collect();
    if kinds.len() + phases.len() < names.len() {
        bail!(format!("known servers: {:?}; known phases: {:?}", Kind::ALL, Phase::ALL).to_lowercase());
    }
    let mut report = Report::default();
    for phase in Phase::ALL
        .iter()
        .filter(|it| phases.is_empty() || phases.contains(it))
    {
        for kind in phase
            .servers()
            .iter()
            .filter(|it| kinds.is_empty() || kinds.contains(it))
        {
            let folder = scratch.join(format!("{phase:?}").to_lowercase());
            phase
                .run(*kind, realkube, &folder, &mut report)
                .await
                .with_context(|| format!("measuring {phase:?} of {kind:?}"))?;
        }
    }
    let table = report.table();
    print!("{table}");
    if names.is_empty() {
        crate::page::write("api", "One run", &table)?;
    }
    Ok(())
}
