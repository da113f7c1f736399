//! The fleet's table.

use std::collections::BTreeMap;

use crate::report::shown;
use crate::servers::Kind;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Figure {
    Seconds,
    ProcessorSeconds,
    PeakMb,
    EmbeddedSeconds,
    EmbeddedProcessorSeconds,
    ReplicationMicros,
    ReplicationFewMicros,
    DynamicMicros,
    DynamicAllMicros,
    RulesColdMicros,
    RulesEvaluated,
    ChangeMicros,
    ChangeWakes,
    ChangeDecides,
}

impl Figure {
    const ALL: [Self; 14] = [
        Self::Seconds,
        Self::ProcessorSeconds,
        Self::PeakMb,
        Self::EmbeddedSeconds,
        Self::EmbeddedProcessorSeconds,
        Self::ReplicationMicros,
        Self::ReplicationFewMicros,
        Self::DynamicMicros,
        Self::DynamicAllMicros,
        Self::RulesColdMicros,
        Self::RulesEvaluated,
        Self::ChangeMicros,
        Self::ChangeWakes,
        Self::ChangeDecides,
    ];

    fn title(self) -> &'static str {
        match self {
            Self::Seconds => "on Kubernetes: all bound, s",
            Self::ProcessorSeconds => "… the scheduler's CPU time, s",
            Self::PeakMb => "… its peak memory, MB",
            Self::EmbeddedSeconds => "embedded hub: all bound, s",
            Self::EmbeddedProcessorSeconds => "… CPU time of the whole process, s",
            Self::ReplicationMicros => "decision: replicate to all 5,000 clusters, µs",
            Self::ReplicationFewMicros => "… to 500 of them, µs",
            Self::DynamicMicros => "… divide by capacity, default sample, µs",
            Self::DynamicAllMicros => "… divide by capacity, all clusters, µs",
            Self::RulesColdMicros => "… a CEL filter and a score, nothing cached, µs",
            Self::RulesEvaluated => "… clusters evaluated again after a relabel",
            Self::ChangeMicros => "a cluster is relabelled: index update, µs",
            Self::ChangeWakes => "… Subscriptions requeued, of 2,000",
            Self::ChangeDecides => "… of which really affected",
        }
    }
}

/// Figures by scheduler. Clusternet's are under [`Kind::Kubernetes`], the hub that it needs.
#[derive(Debug, Default)]
pub(super) struct Table(BTreeMap<(Figure, Kind), f64>);

impl Table {
    #[expect(clippy::print_stderr, reason = "progress of a run of minutes")]
    pub(super) fn add(&mut self, figure: Figure, kind: Kind, value: f64) {
        let whose = if kind == Kind::Tombolo {
            "tombolo"
        } else {
            "clusternet"
        };
        eprintln!("{whose}: {}: {value:.2}", figure.title());
        self.0.insert((figure, kind), value);
    }

    /// Prints the table as Markdown, and returns it.
    #[expect(clippy::print_stdout, reason = "the result of a command line tool")]
    pub(super) fn print(&self) -> String {
        let rows = Figure::ALL.map(|figure| {
            let of = |kind: Kind| self.0.get(&(figure, kind)).copied();
            let (ours, theirs) = (of(Kind::Tombolo), of(Kind::Kubernetes));
            let ratio = ours.zip(theirs).map(|(ours, theirs)| theirs / ours);
            format!(
                "| {} | {} |\n",
                figure.title(),
                [ours, theirs, ratio].map(shown).join(" | ")
            )
        });
        let table = format!(
            "\n| | Tombolo | Clusternet | ratio |\n|---|--:|--:|--:|\n{}",
            rows.concat()
        );
        print!("{table}");
        table
    }
}
