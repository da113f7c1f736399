//! The table at the end.

use std::collections::BTreeMap;

use crate::servers::Kind;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Metric {
    Creates,
    CreateP99Ms,
    Patches,
    Deletes,
    Gets,
    Lists,
    StartToReady,
    ResidentMib,
    ResidentLaterMib,
    WatchSeconds,
    WatchPercent,
    ObjectsMb,
    RestartSeconds,
    RestartedMb,
    WatchesMb,
    WatchesEventMs,
    HeartbeatSeconds,
    QuietMs,
    FloodedMs,
}

/// What is to be reached.
pub(crate) enum Goal {
    /// This many times as much as theirs, or 70 % of the null server's.
    Times(f64),
    /// This many times less than theirs.
    TimesLess(f64),
    AtMost(f64),
    AtLeast(f64),
    None,
}

/// Which share of the null server's figure is enough, in per cent: the rest is the client's.
const SHARE: f64 = 70.0;

impl Metric {
    fn title_and_goal(self) -> (&'static str, Goal) {
        match self {
            Self::Creates => ("durable creates / s", Goal::Times(10.0)),
            Self::CreateP99Ms => ("p99 of a create under 32 writers, ms", Goal::TimesLess(5.0)),
            Self::Patches => ("durable merge patches / s", Goal::Times(10.0)),
            Self::Deletes => ("durable deletes / s", Goal::Times(10.0)),
            Self::Gets => ("gets / s", Goal::Times(5.0)),
            Self::Lists => ("lists of 4,000 objects / s", Goal::Times(5.0)),
            Self::StartToReady => ("first start to ready, s", Goal::AtMost(0.3)),
            Self::ResidentMib => ("resident with 10,000 objects, MiB", Goal::TimesLess(10.0)),
            Self::ResidentLaterMib => ("… after the load above, MiB", Goal::None),
            Self::WatchSeconds => (
                "1,000 watchers x 1,000 creates, s (25 at most)",
                Goal::AtMost(20.0),
            ),
            Self::WatchPercent => ("… events that arrived, %", Goal::AtLeast(100.0)),
            Self::ObjectsMb => ("resident with 100,000 objects, MB", Goal::AtMost(300.0)),
            Self::RestartSeconds => ("… served again after a kill, s", Goal::AtMost(1.0)),
            Self::RestartedMb => ("… resident then, MB", Goal::AtMost(300.0)),
            Self::WatchesMb => ("resident with 10,000 watches, MB", Goal::AtMost(300.0)),
            Self::WatchesEventMs => ("… a create reaches all of them, ms", Goal::None),
            Self::HeartbeatSeconds => ("10,000 Lease heartbeats, CPU s", Goal::None),
            Self::QuietMs => ("p99 of a quiet user's gets, ms", Goal::None),
            Self::FloodedMs => ("… beside a user with 256 lists in flight, ms", Goal::None),
        }
    }
}

impl Goal {
    pub(crate) fn text(&self) -> String {
        match self {
            Self::Times(times) => format!("{times}x or {SHARE} %"),
            Self::TimesLess(times) => format!("1/{times}"),
            Self::AtMost(most) => format!("<= {most}"),
            Self::AtLeast(least) => format!(">= {least}"),
            Self::None => String::new(),
        }
    }

    /// `None` where nothing is to be reached or a figure is missing.
    fn is_reached(&self, ours: Option<f64>, ratio: Option<f64>, share: Option<f64>) -> Option<bool> {
        match self {
            Self::Times(times) => {
                let enough = |found: Option<f64>, wanted: f64| found.map(|found| found >= wanted);
                match (enough(ratio, *times), enough(share, SHARE)) {
                    (None, None) => None,
                    (one, other) => Some(one == Some(true) || other == Some(true)),
                }
            }
            Self::TimesLess(times) => ratio.map(|ratio| ratio >= *times),
            Self::AtMost(most) => ours.map(|ours| ours <= *most),
            Self::AtLeast(least) => ours.map(|ours| ours >= *least),
            Self::None => None,
        }
    }
}

impl Goal {
    /// What the last column says.
    pub(crate) fn verdict(&self, ours: Option<f64>, ratio: Option<f64>, share: Option<f64>) -> &'static str {
        match self.is_reached(ours, ratio, share) {
            Some(true) => "reached",
            Some(false) => "MISSED",
            None => "",
        }
    }
}

/// A figure with as many digits as are of use.
pub(crate) fn shown(figure: Option<f64>) -> String {
    let digits = |figure: f64| {
        if figure < 10.0 {
            2
        } else {
            usize::from(figure < 1_000.0)
        }
    };
    figure.map_or("-".to_owned(), |figure| format!("{figure:.*}", digits(figure)))
}

/// Figures by metric and server.
#[derive(Debug, Default)]
pub(crate) struct Report(BTreeMap<Metric, BTreeMap<Kind, f64>>);

impl Report {
    #[expect(clippy::print_stderr, reason = "progress of a run of minutes")]
    pub(crate) fn add(&mut self, metric: Metric, kind: Kind, figure: f64) {
        eprintln!("{kind:?}: {}: {figure:.2}", metric.title_and_goal().0);
        self.0.entry(metric).or_default().insert(kind, figure);
    }

    /// What was measured, in Markdown whose columns also line up in a terminal.
    pub(crate) fn table(&self) -> String {
        let heads = [
            "",
            "goal",
            "tombolo",
            "peer",
            "ratio",
            "null server",
            "% of null",
            "verdict",
        ];
        let rule = ["---", "---", "--:", "--:", "--:", "--:", "--:", "---"];
        let rows = self.0.iter().map(|(metric, figures)| row(*metric, figures));
        let mut table = String::new();
        for cells in [heads, rule]
            .map(|cells| cells.map(str::to_owned))
            .into_iter()
            .chain(rows)
        {
            let [title, goal, ours, theirs, ratio, null, share, verdict] = cells;
            table.push_str(&format!(
                "| {title:46} | {goal:11} | {ours:>7} | {theirs:>6} | {ratio:>5} | {null:>11} | {share:>9} | {verdict:7} |\n"
            ));
        }
        table
    }
}

fn row(metric: Metric, figures: &BTreeMap<Kind, f64>) -> [String; 8] {
    let (title, goal) = metric.title_and_goal();
    let [null, ours, theirs] = Kind::ALL.map(|kind| figures.get(&kind).copied());
    let more_is_better = matches!(goal, Goal::Times(_) | Goal::AtLeast(_));
    let ratio = ours.zip(theirs).map(|(ours, theirs)| {
        if more_is_better {
            ours / theirs
        } else {
            theirs / ours
        }
    });
    let share = ours
        .zip(null)
        .filter(|_| more_is_better)
        .map(|(ours, null)| ours / null * 100.0);
    let verdict = goal.verdict(ours, ratio, share);
    [
        title.to_owned(),
        goal.text(),
        shown(ours),
        shown(theirs),
        shown(ratio),
        shown(null),
        shown(share),
        verdict.to_owned(),
    ]
}
