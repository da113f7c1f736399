//! Which tests run, as `selection.txt` says.

use std::collections::{BTreeMap, BTreeSet};

/// What becomes of a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Choice {
    /// It is among the short ones.
    Always,
    /// It runs when all do.
    Long,
    /// The same, and the server that it deploys is run as a process.
    Served,
    /// It does not run, for a reason, and the page names it.
    Named(&'static str),
    /// It does not run, for a reason, and the page counts it.
    Counted(&'static str),
}

/// What becomes of each test.
pub(crate) fn choose(names: impl Iterator<Item = String>) -> BTreeMap<String, Choice> {
    let rules = rules(include_str!("selection.txt"));
    let mut idle: BTreeSet<&str> = rules.iter().map(|(pattern, _)| *pattern).collect();
    let chosen = names
        .map(|name| {
            let (pattern, choice) = rules
                .iter()
                .find(|(pattern, _)| fits(pattern, &name))
                .expect("the last line fits all");
            idle.remove(pattern);
            let long = *choice == Choice::Always && (name.contains("[Serial]") || name.contains("[Slow]"));
            (name, if long { Choice::Long } else { *choice })
        })
        .collect();
    assert!(idle.is_empty(), "lines of selection.txt decide nothing: {idle:?}");
    chosen
}

fn rules(text: &'static str) -> Vec<(&'static str, Choice)> {
    let mut rules = Vec::new();
    for section in text.split("\n= ").skip(1) {
        let (heading, patterns) = section.split_once('\n').expect("lines below a heading");
        let choice = match heading.split_once(": ").unwrap_or((heading, "")) {
            ("always", "") => Choice::Always,
            ("long", "") => Choice::Long,
            ("served", "") => Choice::Served,
            ("named", why) => Choice::Named(why),
            ("counted", why) => Choice::Counted(why),
            _ => panic!("selection.txt has an unknown heading: {heading}"),
        };
        rules.extend(
            patterns
                .lines()
                .filter(|line| !line.is_empty())
                .map(|pattern| (pattern, choice)),
        );
    }
    rules
}

fn fits(pattern: &str, name: &str) -> bool {
    pattern
        .split('*')
        .try_fold(name, |rest, part| Some(rest.split_once(part)?.1))
        .is_some()
}
