//! Differences that were found, kept as named tests in `cases/`: a few requests, and the real server's answer to the
//! last. Replaying them needs no real server.

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::run::in_lanes;
use crate::server::{Answer, Server};
use crate::session::{Site, Step};
use crate::{Judge, Kind, Report, crate_path};

#[derive(Debug, Serialize, Deserialize)]
struct Case {
    name: String,
    steps: Vec<Step>,
    answer: Answer,
}

fn file(kind: &Kind) -> PathBuf {
    crate_path(&format!("cases/{}.jsonl", kind.id.replace('/', ".")))
}

fn read(kind: &Kind) -> Result<Vec<Case>> {
    let file = file(kind);
    let lines = if file.exists() {
        std::fs::read_to_string(&file)?
    } else {
        String::new()
    };
    let cases = lines.lines().map(serde_json::from_str).collect::<Result<_, _>>();
    cases.with_context(|| format!("reading {}", file.display()))
}

/// Keeps an example of each finding, named by its signature and seed. One case serves all findings of one answer.
///
/// # Errors
/// If a server does not answer or a file cannot be written.
pub async fn record(report: Report<'_>) -> Result<()> {
    let mut findings: Vec<_> = report.findings.into_values().collect();
    findings.sort_by_key(|finding| (&finding.kind.id, finding.seed));
    findings.dedup_by(|one, other| one.answer.body == other.answer.body);
    in_lanes(findings.into_iter(), async |_, mut finding| {
        let name = format!("{} (seed {})", finding.difference.signature, finding.seed);
        if read(finding.kind)?.iter().all(|case| case.name != name) {
            finding.drop_fields(report.suite).await?;
            let case = Case {
                name,
                steps: finding.steps,
                answer: finding.answer,
            };
            std::fs::create_dir_all(crate_path("cases"))?;
            let mut file = std::fs::File::options()
                .create(true)
                .append(true)
                .open(file(finding.kind))?;
            writeln!(file, "{}", serde_json::to_string(&case)?)?;
        }
        Ok(())
    })
    .await
}

/// Replays the cases of some kinds on our server: how many there are, and what is said of those that fail.
///
/// # Errors
/// If a case cannot be read.
pub async fn replay(kinds: &[Kind], judge: &Judge) -> Result<(usize, Vec<String>)> {
    let ours = Site::open(Server::ours().await?, kinds, 1).await?;
    let (mut count, mut failures) = (0, Vec::new());
    for kind in kinds {
        for case in read(kind)? {
            count += 1;
            let (faults, _) = judge.compare(
                kind,
                &case.steps,
                &case.answer,
                &ours.play(kind, &case.steps, Duration::ZERO).await?,
            );
            failures.extend(
                faults
                    .first()
                    .map(|fault| format!("{} {:?}: {}\n{fault}\n", kind.id, case.name, fault.signature)),
            );
        }
    }
    Ok((count, failures))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Depth;

    #[tokio::test]
    async fn no_difference_that_was_found_is_back() {
        let judge = Judge::new(Depth::Meaning).unwrap();
        let (count, failures) = replay(&Kind::chosen(&[]).unwrap(), &judge).await.unwrap();
        assert!(
            count > 0 && failures.is_empty(),
            "of {count} cases:\n{}",
            failures.concat()
        );
    }
}
