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

impl Metric {
    fn title(self) -> &'static str {
        match self {
            Self::Creates => "durable creates / s",
            Self::CreateP99Ms => "p99 of a create under 32 writers, ms",
            Self::Patches => "durable merge patches / s",
            Self::Deletes => "durable deletes / s",
            Self::Gets => "gets / s",
            Self::Lists => "lists of 4,000 objects / s",
            Self::StartToReady => "first start to ready, s",
            Self::ResidentMib => "resident with 10,000 objects, MiB",
            Self::ResidentLaterMib => "… after the load above, MiB",
            Self::WatchSeconds => "1,000 watchers x 1,000 creates, s (25 at most)",
            Self::WatchPercent => "… events that arrived, %",
            Self::ObjectsMb => "resident with 100,000 objects, MB",
            Self::RestartSeconds => "… served again after a kill, s",
            Self::RestartedMb => "… resident then, MB",
            Self::WatchesMb => "resident with 10,000 watches, MB",
            Self::WatchesEventMs => "… a create reaches all of them, ms",
            Self::HeartbeatSeconds => "10,000 Lease heartbeats, CPU s",
            Self::QuietMs => "p99 of a quiet user's gets, ms",
            Self::FloodedMs => "… beside a user with 256 lists in flight, ms",
        }
    }

    fn more_is_better(self) -> bool {
        matches!(
            self,
            Self::Creates | Self::Patches | Self::Deletes | Self::Gets | Self::Lists | Self::WatchPercent
        )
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
        eprintln!("{kind:?}: {}: {figure:.2}", metric.title());
        self.0.entry(metric).or_default().insert(kind, figure);
    }

    /// What was measured, as a Markdown table.
    pub(crate) fn table(&self) -> String {
        let rows: String = self
            .0
            .iter()
            .map(|(metric, figures)| row(*metric, figures))
            .collect();
        format!("\n| | Tombolo | peer | ratio | null server | % of null |\n|---|--:|--:|--:|--:|--:|\n{rows}")
    }
}

fn row(metric: Metric, figures: &BTreeMap<Kind, f64>) -> String {
    let [null, ours, theirs] = Kind::ALL.map(|kind| figures.get(&kind).copied());
    let divide = |a: Option<f64>, b: Option<f64>| a.zip(b).map(|(a, b)| a / b);
    let (ratio, share) = if metric.more_is_better() {
        (
            divide(ours, theirs),
            divide(ours, null).map(|share| share * 100.0),
        )
    } else {
        (divide(theirs, ours), None)
    };
    let cells = [ours, theirs, ratio, null, share].map(shown);
    format!("| {} | {} |\n", metric.title(), cells.join(" | "))
}
