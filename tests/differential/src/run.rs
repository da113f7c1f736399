//! Runs sequences against both servers, several at once, and gathers their differences by signature.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::{Write as _, stderr};
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use futures::FutureExt as _;
use futures::future::{join, join_all};
use tokio::time::Instant;

use crate::compare::Difference;
use crate::generate::{Generator, LENGTH};
use crate::report::{Finding, Report};
use crate::server::{Answer, Server};
use crate::session::{Site, Step, Verb};
use crate::{Judge, Kind};

/// So many sequences run at once: the real server spends most of a request waiting for etcd.
const LANES: usize = 12;
/// Progress is told after so many sequences.
const PROGRESS: u64 = 250;
/// After so long, the remaining examples stay as they are.
const SHRINKING: Duration = Duration::from_secs(20);
/// A difference counts if it shows again with each of these pauses between its requests. After a second caches have
/// caught up, and no two requests write the same time on either server, however busy the machine is.
const REPEATS: [Duration; 3] = [Duration::ZERO, Duration::from_secs(1), Duration::from_secs(1)];

/// Both servers, ready for sequences of some kinds.
#[derive(Debug)]
pub struct Suite {
    pub(crate) kinds: Vec<Kind>,
    /// Kinds that cannot be compared.
    pub(crate) without_samples: Vec<Kind>,
    pub(crate) judge: Judge,
    real: Site,
    ours: Site,
}

/// A request, the real server's answer, and how ours differs.
struct Exchange {
    step: Step,
    real: Answer,
    faults: Vec<Difference>,
    excused: BTreeSet<usize>,
}

/// Works through jobs in all lanes. A lane that fails does not cut the others short: they have things to clean up.
pub(crate) async fn in_lanes<T>(
    jobs: impl Iterator<Item = T>,
    work: impl AsyncFn(usize, T) -> Result<()>,
) -> Result<()> {
    let jobs = RefCell::new(jobs);
    let next = || jobs.borrow_mut().next();
    let lane = async |lane| {
        while let Some(job) = next() {
            work(lane, job).await?;
        }
        Ok(())
    };
    join_all((0..LANES).map(&lane)).await.into_iter().collect()
}

/// Takes a panic, which may be our server's, for an error.
async fn contained(work: impl Future<Output = Result<()>>) -> Result<()> {
    let outcome = AssertUnwindSafe(work).catch_unwind().await;
    outcome.unwrap_or_else(|_| Err(anyhow!("panicked")))
}

impl Suite {
    /// Starts our server, and makes namespaces and CRDs on both.
    ///
    /// # Errors
    /// If a server does not answer, or refuses those.
    pub async fn open(kubeconfig: &Path, kinds: Vec<Kind>, judge: Judge) -> Result<Self> {
        let (kinds, without_samples): (Vec<_>, Vec<_>) = kinds.into_iter().partition(Kind::has_samples);
        ensure!(
            !kinds.is_empty(),
            "none of these kinds has a sample for each of its versions"
        );
        let ours = Site::open(Server::ours().await?, &kinds, LANES).await?;
        let real = Site::open(Server::real(kubeconfig)?, &kinds, LANES).await?;
        Ok(Self {
            kinds,
            without_samples,
            judge,
            real,
            ours,
        })
    }

    /// Removes what was made on the real server.
    ///
    /// # Errors
    /// If it does not answer.
    pub async fn close(&self) -> Result<()> {
        self.real.close().await
    }

    /// One sequence for each seed, of the kinds in turn. Those that break off are in the report.
    ///
    /// # Errors
    /// If progress cannot be told.
    pub async fn run(&self, seeds: Range<u64>) -> Result<Report<'_>> {
        let (report, start) = (RefCell::new(Report::new(self, seeds.clone())), Instant::now());
        let jobs = seeds.zip(self.kinds.iter().cycle());
        in_lanes(jobs, async |lane, (seed, kind)| {
            if let Err(error) = contained(Box::pin(self.examine(lane, kind, seed, &report))).await {
                let line = format!("{} {seed}: {error:#}", kind.id);
                report.borrow_mut().broken.insert(line);
            }
            if (seed + 1).is_multiple_of(PROGRESS) {
                writeln!(
                    stderr(),
                    "{} s: {}",
                    start.elapsed().as_secs(),
                    report.borrow().summary()
                )?;
            }
            Ok(())
        })
        .await?;
        let (mut report, start) = (report.into_inner(), Instant::now());
        let findings = report
            .findings
            .values_mut()
            .take_while(|_| start.elapsed() < SHRINKING);
        in_lanes(findings, async |_, finding| {
            if let Err(error) = contained(Box::pin(finding.drop_steps(self))).await {
                writeln!(stderr(), "an example stays long: {error:#}")?;
            }
            Ok(())
        })
        .await?;
        Ok(report)
    }

    /// One sequence of each kind, told in full.
    ///
    /// # Errors
    /// If a server does not answer.
    pub async fn show(&self, seed: u64) -> Result<String> {
        let mut told = String::new();
        for kind in &self.kinds {
            for Exchange {
                step, real, faults, ..
            } in self.sequence(0, kind, seed).await?
            {
                writeln!(told, "{step}")?;
                writeln!(told, "  real {} {}", real.code, real.body)?;
                for difference in faults {
                    writeln!(
                        told,
                        "  DIFFERENT {}\n    real {}\n    ours {}",
                        difference.signature, difference.real, difference.ours
                    )?;
                }
            }
        }
        Ok(told)
    }

    /// Ends early where the servers no longer hold the same.
    async fn sequence(&self, lane: usize, kind: &Kind, seed: u64) -> Result<Vec<Exchange>> {
        let mut generator = Generator::new(kind, seed);
        let (mut there, mut here) = (self.real.session(lane), self.ours.session(lane));
        let (mut steps, mut exchanges, mut parted) = (Vec::new(), Vec::new(), false);
        while exchanges.len() < LENGTH && !parted {
            let step = generator.step();
            let (real, ours) = join(there.step(kind, &step), here.step(kind, &step)).await;
            let (real, ours) = (real?, ours?);
            generator.observe(&step, &real);
            steps.push(step.clone());
            let (faults, excused) = self.judge.compare(kind, &steps, &real, &ours);
            let lasts = !faults.is_empty()
                || step.changes() && !excused.is_empty()
                || excused
                    .iter()
                    .any(|entry| self.judge.known[*entry].sent.is_some());
            parted = real.is_success() != ours.is_success() || real.is_success() && lasts;
            exchanges.push(Exchange {
                step,
                real,
                faults,
                excused,
            });
        }
        there.close().await?;
        here.close().await?;
        Ok(exchanges)
    }

    async fn examine<'a>(
        &'a self,
        lane: usize,
        kind: &'a Kind,
        seed: u64,
        report: &RefCell<Report<'a>>,
    ) -> Result<()> {
        let mut steps = Vec::new();
        report.borrow_mut().tally(kind).sequences += 1;
        for Exchange {
            step,
            real,
            mut faults,
            excused,
        } in self.sequence(lane, kind, seed).await?
        {
            let is_write = step.verb != Verb::Get;
            steps.push(step);
            // The real server is not always of one mind: its caches lag, and its own controllers race with clients.
            let mut fleeting = Vec::new();
            for pause in REPEATS {
                let is_found = |fault: &Difference| report.borrow().findings.contains_key(&fault.signature);
                if faults.iter().all(is_found) {
                    break;
                }
                let (_, again) = self.play(kind, &steps, pause).await?;
                fleeting.extend(faults.extract_if(.., |fault| {
                    again.iter().all(|other| other.signature != fault.signature)
                }));
            }
            let mut report = report.borrow_mut();
            let tally = report.tally(kind);
            tally.requests += 1;
            tally.writes += usize::from(is_write);
            tally.accepted += usize::from(is_write && real.is_success());
            tally.deliberate += usize::from(!excused.is_empty());
            tally.different += usize::from(!faults.is_empty());
            excused.into_iter().for_each(|entry| report.known[entry] += 1);
            report.fleeting.extend(
                fleeting
                    .first()
                    .map(|fault| format!("{} {seed}: `{}`", kind.id, fault.signature)),
            );
            for difference in faults {
                report.add(Finding::new(kind, seed, steps.clone(), real.clone(), difference));
            }
        }
        Ok(())
    }

    /// The real server's answer to the last of some steps, and how ours differs.
    pub(crate) async fn play(
        &self,
        kind: &Kind,
        steps: &[Step],
        pause: Duration,
    ) -> Result<(Answer, Vec<Difference>)> {
        let (real, ours) = join(
            self.real.play(kind, steps, pause),
            self.ours.play(kind, steps, pause),
        )
        .await;
        let real = real?;
        let (faults, _) = self.judge.compare(kind, steps, &real, &ours?);
        Ok((real, faults))
    }
}
