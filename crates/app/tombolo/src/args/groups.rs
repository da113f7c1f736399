//! Groups the commands by task in `tombolo --help`. clap itself lists all subcommands under one heading.

use std::fmt::Write as _;

/// The headings with their commands, everyday ones first.
#[rustfmt::skip]
const GROUPS: &[(&str, &[&str])] = &[
    ("Start here", &["up", "status", "apply", "find", "console"]),
    ("Deliver applications", &["source", "plan", "diff", "render", "explain", "rollout", "sync", "delete"]),
    ("Work with templates", &["get", "create", "edit", "scale", "label", "annotate", "api-resources"]),
    ("Reach into member clusters", &["logs", "exec", "port-forward", "kubeconfig"]),
    ("Manage the fleet", &["clusters", "join", "leave", "install", "crds", "backup", "restore", "recovery"]),
    ("Run a role of the fleet or of search", &["hub", "scheduler", "controllers", "agent", "search"]),
    ("Run a role of the edge", &["edge", "pools", "raven", "iot"]),
    ("Other commands", &["import", "simulate-edgex", "completion", "version"]),
];

/// Commands for Tombolo's own pods. Only the reference lists them.
const HIDDEN: [&str; 2] = ["upgrade-agent", "upgrade-static-pod"];

/// Replaces the list of commands in the help of `root`.
pub(super) fn add(root: clap::Command) -> clap::Command {
    let style = root.get_styles().get_header();
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    for (heading, names) in GROUPS {
        let commands = names.iter().filter_map(|name| {
            let about = root.find_subcommand(name)?.get_about()?;
            Some(clap::Command::new(*name).about(about.clone()))
        });
        // A command with only this group's subcommands lets clap align and wrap them.
        let list = clap::Command::new("group")
            .subcommands(commands)
            .disable_help_subcommand(true)
            .max_term_width(100)
            .help_template("{subcommands}")
            .render_help();
        let _infallible = write!(template, "{style}{heading}:{style:#}\n{list}\n");
    }
    let _infallible = write!(
        template,
        "{style}Options:{style:#}\n{{options}}\n\nRun `tombolo help COMMAND` for a command's flags and examples."
    );
    HIDDEN.iter().fold(root.help_template(template), |root, name| {
        root.mut_subcommand(name, |command| command.hide(true))
    })
}

#[test]
fn help_lists_each_command_once_unless_it_is_hidden() {
    let mut root = super::command();
    let help = root.render_help().to_string();
    for command in root.get_subcommands().filter(|it| it.get_name() != "help") {
        let name = command.get_name();
        let count = help.matches(&format!("\n  {name}  ")).count();
        assert_eq!(count, usize::from(!command.is_hide_set()), "{name} in:\n{help}");
    }
}
