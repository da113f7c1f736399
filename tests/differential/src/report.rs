//! What a run found: for the terminal, and as `docs/differential.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use crate::compare::Difference;
use crate::server::Answer;
use crate::session::Step;
use crate::{Kind, Suite};

/// So many characters of a body or a message are shown.
const SHOWN: usize = 330;

/// Counts of one kind. All but the first count requests.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub(crate) sequences: usize,
    pub(crate) requests: usize,
    pub(crate) writes: usize,
    pub(crate) accepted: usize,
    pub(crate) deliberate: usize,
    pub(crate) different: usize,
}

/// The differences of one signature, with an example whose last step shows it.
#[derive(Debug)]
pub(crate) struct Finding<'a> {
    count: usize,
    plurals: BTreeSet<&'a str>,
    pub(crate) kind: &'a Kind,
    pub(crate) seed: u64,
    pub(crate) steps: Vec<Step>,
    /// The real server's.
    pub(crate) answer: Answer,
    pub(crate) difference: Difference,
}

impl<'a> Finding<'a> {
    pub(crate) fn new(
        kind: &'a Kind,
        seed: u64,
        steps: Vec<Step>,
        answer: Answer,
        difference: Difference,
    ) -> Self {
        Self {
            count: 1,
            plurals: [kind.plural.as_str()].into(),
            kind,
            seed,
            steps,
            answer,
            difference,
        }
    }
}

/// The outcome of a run.
#[derive(Debug)]
pub struct Report<'a> {
    pub(crate) suite: &'a Suite,
    seeds: Range<u64>,
    tallies: BTreeMap<&'a str, Tally>,
    pub(crate) findings: BTreeMap<String, Finding<'a>>,
    /// How often each known difference showed.
    pub(crate) known: Vec<usize>,
    /// Differences that the same requests did not show a second time.
    pub(crate) fleeting: BTreeSet<String>,
    /// Sequences that a server did not answer to their end.
    pub(crate) broken: BTreeSet<String>,
}

impl<'a> Report<'a> {
    pub(crate) fn new(suite: &'a Suite, seeds: Range<u64>) -> Self {
        Self {
            suite,
            seeds,
            tallies: BTreeMap::new(),
            findings: BTreeMap::new(),
            known: vec![0; suite.judge.known.len()],
            broken: BTreeSet::new(),
            fleeting: BTreeSet::new(),
        }
    }

    pub(crate) fn tally(&mut self, kind: &'a Kind) -> &mut Tally {
        self.tallies.entry(&kind.id).or_default()
    }

    /// Keeps the shorter example of a signature.
    pub(crate) fn add(&mut self, mut finding: Finding<'a>) {
        if let Some(mut other) = self.findings.remove(&finding.difference.signature) {
            if other.steps.len() <= finding.steps.len() {
                std::mem::swap(&mut other, &mut finding);
            }
            finding.count += other.count;
            finding.plurals.append(&mut other.plurals);
        }
        self.findings
            .insert(finding.difference.signature.clone(), finding);
    }

    /// Whether every kind was compared, and differs in nothing but what is known.
    pub fn is_clean(&self) -> bool {
        self.findings.is_empty() && self.broken.is_empty() && self.suite.without_samples.is_empty()
    }

    pub(crate) fn summary(&self) -> String {
        let sum = |count: fn(&Tally) -> usize| self.tallies.values().map(count).sum::<usize>();
        format!(
            "{} sequences (seeds {:?}) over {} kinds: {} requests, {}% of the writes accepted. {} answers differ, in {} \
             ways; {} differ deliberately; {} differed once and not again.",
            sum(|tally| tally.sequences),
            self.seeds,
            self.tallies.len(),
            sum(|tally| tally.requests),
            100 * sum(|tally| tally.accepted) / sum(|tally| tally.writes).max(1),
            sum(|tally| tally.different),
            self.findings.len(),
            sum(|tally| tally.deliberate),
            self.fleeting.len(),
        )
    }

    /// The page for `docs/`, which names the further flags that the real server was started with.
    pub fn markdown(&self, api_flags: &str) -> String {
        let mut lines = vec![
            "# The embedded API server beside kube-apiserver\n".to_owned(),
            "Written by `differential run --report`: do not edit. What is sent and compared: \
             [tests/differential](../tests/differential/README.md).\n"
                .to_owned(),
            format!(
                "The kube-apiserver is that of [control-plane.sh](../tests/realkube/control-plane.sh), without a \
                 controller manager, and with these further flags:\n\n```\n{api_flags}\n```\n\n\
                 What an admission plugin that is switched off there would do is not counted below, though the \
                 embedded server [lacks it](differences.md#admission-plugins-that-are-not-here). Watches, paging, \
                 tables and protobuf are not sent.\n"
            ),
            self.summary(),
            "\n| kind | sequences | requests | writes accepted | deliberate | different |\n\
             |---|--:|--:|--:|--:|--:|"
                .to_owned(),
        ];
        for (id, tally) in &self.tallies {
            let Tally {
                sequences,
                requests,
                writes,
                accepted,
                deliberate,
                different,
            } = *tally;
            let share = 100 * accepted / writes.max(1);
            lines.push(format!(
                "| {id} | {sequences} | {requests} | {share}% | {deliberate} | {different} |"
            ));
        }
        let mut section = |title: &str, items: Vec<String>| {
            lines.extend((!items.is_empty()).then(|| format!("\n## {title}\n")));
            lines.extend(items.iter().map(|item| format!("- {item}")));
        };
        let findings = self.findings.iter().map(|(signature, finding)| {
            format!(
                "{} × `{signature}` ({} {})",
                finding.count, finding.kind.id, finding.seed
            )
        });
        section("Differences", findings.collect());
        section("Broken off", self.broken.iter().cloned().collect());
        let entries = self.suite.judge.known.iter().zip(&self.known);
        let deliberate = entries.map(|(entry, count)| {
            let kinds = if entry.kinds.is_empty() {
                "any kind".to_owned()
            } else {
                entry.kinds.join(", ")
            };
            format!("{count} × {kinds}: {}", entry.reason.trim())
        });
        section("Deliberate differences", deliberate.collect());
        section(
            "Differed once, and not when the same requests were sent again",
            self.fleeting.iter().cloned().collect(),
        );
        section(
            "Not compared for want of samples",
            self.suite
                .without_samples
                .iter()
                .map(|kind| kind.id.clone())
                .collect(),
        );
        lines.join("\n") + "\n"
    }
}

/// The beginning and the end of a long text.
fn short(text: &str) -> String {
    let text = text.replace('\n', " ");
    if text.len() <= SHOWN {
        return text;
    }
    let [head, tail] = [SHOWN / 2, text.len() - SHOWN / 2].map(|at| text.floor_char_boundary(at));
    format!("{}…{}", &text[..head], &text[tail..])
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "  real {}\n  ours {}", short(&self.real), short(&self.ours))
    }
}

impl fmt::Display for Finding<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            count,
            plurals,
            kind,
            seed,
            steps,
            answer: _,
            difference,
        } = self;
        write!(f, "{count} × {}  (show {} {seed})", difference.signature, kind.id)?;
        if plurals.len() > 1 {
            write!(
                f,
                " in {}",
                short(&Vec::from_iter(plurals.iter().copied()).join(" "))
            )?;
        }
        for step in steps {
            let body = step.body.to_string();
            let body = if body.len() > SHOWN / 2 && !step.notes.is_empty() {
                step.notes.join("; ")
            } else {
                body
            };
            let (head, tail) = step
                .path
                .rsplit_once(&format!("/{}", kind.plural))
                .unwrap_or_default();
            let version = head
                .split('/')
                .nth(3)
                .filter(|_| kind.versions.len() > 1)
                .unwrap_or_default();
            write!(
                f,
                "\n  {:?} {version}{tail}?{} {}",
                step.verb,
                step.query.join("&"),
                short(&body)
            )?;
        }
        write!(f, "\n{difference}")
    }
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut findings: Vec<_> = self.findings.values().collect();
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.count));
        findings
            .iter()
            .try_for_each(|finding| writeln!(f, "{finding}\n"))?;
        self.broken
            .iter()
            .try_for_each(|line| writeln!(f, "broken off: {line}"))?;
        self.fleeting
            .iter()
            .try_for_each(|line| writeln!(f, "only once: {line}"))?;
        self.suite
            .without_samples
            .iter()
            .try_for_each(|kind| writeln!(f, "no samples: {}", kind.id))?;
        f.write_str(&self.summary())
    }
}
