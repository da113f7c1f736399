//! The end of a root's dry run: what becomes of its applications, each cause once, and the commands to paste. Pure.

use std::collections::{BTreeMap, BTreeSet};

use adoption::{Finding, Remedy};
use fleet_client::sanitize;

use crate::roots::survey::{Found, name_clusters as name_some};
use crate::shell::command;

/// With the counts and the commands, these make at most 40 lines.
const MAX_WARNINGS: usize = 11;
const MAX_ERRORS: usize = 12;

/// What becomes of an application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Unchanged,
    Changed,
    Approval,
    Suspended,
    Excluded,
    Held,
}

impl Outcome {
    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

pub(super) struct Summary<'a> {
    pub(super) outcomes: BTreeMap<&'a str, Outcome>,
    pub(super) found: Found,
    /// Whether every finding has its own line.
    pub(super) is_complete: bool,
    /// Those of the dry run.
    pub(super) arguments: &'a [String],
}

/// Returns a line for each cause, with its first finding and the subjects of the others.
fn by_cause<'a>(findings: impl Iterator<Item = &'a Finding>, limit: usize) -> Vec<String> {
    let mut groups = Vec::<(&Finding, Vec<&Finding>)>::new();
    for finding in findings {
        match groups.iter_mut().find(|it| it.0.is_like(finding)) {
            Some((_, others)) => others.push(finding),
            None => groups.push((finding, Vec::new())),
        }
    }
    let line = |(first, others): &(&Finding, Vec<&Finding>)| {
        let subjects = BTreeSet::from_iter(
            others
                .iter()
                .filter_map(|it| it.subject())
                .filter(|it| first.subject().as_ref() != Some(it)),
        );
        let (first, named) = (
            first.to_string(),
            name_some(&Vec::from_iter(subjects.iter().map(String::as_str))),
        );
        let count = match others.len() + 1 {
            1 => String::new(),
            count if named.is_empty() => format!(" ({count} times)"),
            count => format!(" ({count} times; also {named})"),
        };
        format!("{}{}", sanitize(&first), sanitize(&count))
    };
    let rest = groups.len().saturating_sub(limit);
    let last = (rest > 0).then(|| format!("{rest} more cause(s); --details lists them"));
    groups.iter().take(limit).map(line).chain(last).collect()
}

impl Summary<'_> {
    pub(super) fn counts(&self) -> Vec<String> {
        let mut lines = vec![format!("Applications: {}", self.outcomes.len())];
        for (outcome, label, is_always_shown) in [
            (Outcome::Unchanged, "run unchanged", true),
            (Outcome::Changed, "would change objects", false),
            (Outcome::Approval, "wait for an approval", true),
            (Outcome::Suspended, "suspended", false),
            (Outcome::Excluded, "excluded", false),
            (Outcome::Held, "held", true),
        ] {
            let names = Vec::from_iter(self.outcomes.iter().filter(|it| *it.1 == outcome).map(|it| *it.0));
            if !names.is_empty() && outcome != Outcome::Unchanged {
                lines.push(format!("  {label}: {} ({})", names.len(), name_some(&names)));
            } else if is_always_shown {
                lines.push(format!("  {label}: {}", names.len()));
            }
        }
        lines
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        if self.is_complete {
            return self.found.warnings.iter().map(Finding::to_string).collect();
        }
        by_cause(self.found.warnings.iter(), MAX_WARNINGS)
    }

    /// Returns the commands that supply all missing copies and remotes, and repeat the dry run.
    pub(super) fn commands(&self) -> Vec<String> {
        let errors = &self.found.errors;
        let copy = errors.iter().find_map(|it| match it.remedy.as_ref()? {
            Remedy::Copy { root, .. } => {
                let start = ["source", "copy", &root.name].into_iter();
                Some(command(
                    start
                        .chain(errors.copies())
                        .chain(["-n", &root.namespace])
                        .chain(self.hub_flags()),
                ))
            }
            Remedy::Advice(_) | Remedy::Remote(_) => None,
        });
        let flags = errors.remotes().into_iter().flat_map(|it| ["--remote", it]);
        let again = command(self.arguments.iter().map(String::as_str).chain(flags));
        copy.into_iter()
            .chain(errors.iter().any(Finding::needs_input).then_some(again))
            .collect()
    }

    /// Returns the arguments that select the hub, so that a copy goes to the same one.
    fn hub_flags(&self) -> Vec<&str> {
        let (mut rest, mut found) = (self.arguments.iter().map(String::as_str), Vec::new());
        while let Some(it) = rest.next() {
            let (flag, value) = it.split_once('=').map_or((it, None), |it| (it.0, Some(it.1)));
            if ["--kubeconfig", "--data-dir", "--context", "--user"].contains(&flag) {
                found.extend([flag].into_iter().chain(value.or_else(|| rest.next())));
            }
        }
        found
    }

    /// Returns the errors and the commands, unless there are no errors.
    pub(super) fn failure(&self) -> Option<String> {
        let errors = &self.found.errors;
        let mut text = if self.is_complete {
            crate::Error::from(errors.clone()).to_string()
        } else {
            by_cause(errors.iter(), MAX_ERRORS).join("\nerror: ")
        };
        if self.outcomes.values().any(|it| *it == Outcome::Held) && !errors.iter().all(Finding::needs_input) {
            text += "\nTo leave a definition alone instead, add --exclude [[KIND/]NAMESPACE/]NAME";
        }
        let commands = self.commands();
        if !commands.is_empty() {
            text += &format!("\nTo go on, run:\n  {}", commands.join("\n  "));
        }
        (!errors.is_empty()).then_some(text)
    }
}

#[cfg(test)]
mod tests {
    use adoption::{Describe as _, Findings, Id};

    use super::*;

    #[test]
    fn any_number_of_findings_fits_in_forty_lines() {
        let names = Vec::from_iter((0..300).map(|it| format!("r.app-{it:03}")));
        let all = [
            Outcome::Unchanged,
            Outcome::Changed,
            Outcome::Approval,
            Outcome::Suspended,
            Outcome::Held,
        ];
        let findings = Findings::from_iter(names.iter().enumerate().map(|(index, name)| {
            let copy = Remedy::Copy {
                root: Id::new("team", "r"),
                object: format!("secret/shop/s{}", index % 8),
            };
            match index % 4 {
                0 => format!("Secret {index} is missing").remedy(copy),
                1 => format!("remote {index}").remedy(Remedy::Remote(format!("https://a/$({})", index % 8))),
                2 => "it is not supported".remedy("remove it"),
                _ => format!("line one of {index}\nline two").into(),
            }
            .within(name)
        }));
        let arguments = [
            "source",
            "add",
            "r",
            "--context=hub",
            "--path",
            "{{ .cluster.name }}",
        ]
        .map(str::to_owned);
        let mut summary = Summary {
            outcomes: names
                .iter()
                .map(String::as_str)
                .zip(all.into_iter().cycle())
                .collect(),
            found: Found {
                warnings: findings.clone(),
                errors: findings,
            },
            is_complete: false,
            arguments: &arguments,
        };
        let text = [
            summary.counts(),
            summary.warnings(),
            Vec::from_iter(summary.failure()),
        ]
        .concat()
        .join("\n");
        // The commit and the conclusion have one line each.
        assert!(text.lines().count() <= 38, "{text}");
        for expected in [
            "  held: 60 (r.app-004, r.app-009, ",
            "error: r.app-002: it is not supported; remove it (75 times; also r.app-006, ",
            "error: 66 more cause(s); --details lists them",
            "\n  tombolo source copy r secret/shop/s0 secret/shop/s4 -n team --context hub\n",
            "--path '{{ .cluster.name }}' --remote 'https://a/$(1)' --remote 'https://a/$(5)'",
        ] {
            assert!(text.contains(expected), "{expected}\n{text}");
        }
        summary.is_complete = true;
        assert_eq!(summary.warnings().len(), 300);
        assert!(summary.failure().unwrap().contains("line one of 299\nline two"));
    }
}
