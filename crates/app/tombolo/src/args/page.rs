//! Generates the command-line reference, `docs/reference/cli.md`, from `--help`.

use std::fmt::Write as _;
use std::path::Path;

use clap::{CommandFactory as _, Parser as _};
use tombolo_node::compat::{FlagGroup, IGNORED};

use super::{Cli, ClientCommand, Command};

/// The flags that are printed once, each group under a command that defines it.
const SHARED: [(&str, &str); 2] = [
    ("status", "kubeconfig data-dir context user log log-json help"),
    (
        "scheduler",
        "v logging-format version leader-elect leader-elect-lease-duration leader-elect-renew-deadline \
         leader-elect-retry-period",
    ),
];

/// Whether `flag` is in [`SHARED`], with the same description and default.
fn is_shared(root: &clap::Command, flag: &clap::Arg) -> bool {
    SHARED.iter().any(|(command, names)| {
        let command = root.find_subcommand(command).expect("SHARED names commands");
        is_listed(names, flag)
            && command.get_arguments().any(|shared| {
                shared.get_long() == flag.get_long()
                    && shared.get_help() == flag.get_help()
                    && shared.get_default_values() == flag.get_default_values()
            })
    })
}

fn is_listed(names: &str, flag: &clap::Arg) -> bool {
    names.split(' ').any(|name| flag.get_long() == Some(name))
}

/// Renders the help of `command` as a code block, without the flags that `omit` selects.
fn help(command: clap::Command, omit: impl Fn(&clap::Arg) -> bool) -> String {
    let mut shown = command.term_width(100).mut_args(|flag| {
        let hidden = flag.is_hide_set() || omit(&flag);
        flag.hide(hidden).hide_env_values(true)
    });
    let help = shown.render_long_help().to_string();
    let lines: Vec<&str> = help.lines().map(str::trim_end).collect();
    format!("\n```text\n{}\n```\n", lines.join("\n").trim_end())
}

/// Appends a section for each command below `parent`, at any depth.
fn sections(text: &mut String, path: &str, parent: &clap::Command, root: &clap::Command) {
    for command in parent.get_subcommands().filter(|it| it.get_name() != "help") {
        let path = format!("{path} {}", command.get_name());
        let shared: Vec<&str> = command
            .get_arguments()
            .filter(|flag| !flag.is_hide_set() && is_shared(root, flag))
            .filter_map(clap::Arg::get_long)
            .collect();
        let _infallible = writeln!(
            text,
            "\n## {path}\n{}\n[Shared flags](#shared-flags): `--{}`",
            help(command.clone(), |flag| is_shared(root, flag)),
            shared.join("`, `--")
        );
        sections(text, &path, command, root);
    }
}

fn page() -> String {
    let mut text = String::from(
        "# The command line\n\nGenerated from `tombolo --help` by `cargo xtask codegen cli`; do not edit.\n",
    );
    let mut root = super::command();
    root.build();
    text.push_str("\n## Shared flags\n\nEach command below lists which of these it takes.\n");
    for (command, names) in SHARED {
        let command = root.find_subcommand(command).expect("SHARED names commands");
        let options = command.clone().help_template("{options}");
        text.push_str(&help(options, |flag| !is_listed(names, flag)));
    }
    sections(&mut text, "tombolo", &root, &root);
    text.push_str(
        "\n## Ignored flags\n\nThe roles accept these flags of the programs that they replace, so that existing command lines keep \
         working. They have no effect, and each logs a warning.\n\n| flags | of | because |\n|---|---|---|\n",
    );
    for FlagGroup { flags, roles, reason } in IGNORED {
        let flags: Vec<String> = flags.iter().map(|(flag, _)| format!("`--{flag}`")).collect();
        let roles = if roles.is_empty() {
            "all roles".to_owned()
        } else {
            roles.join(", ")
        };
        let _infallible = writeln!(text, "| {} | {roles} | {reason} |", flags.join(" "));
    }
    text
}

#[test]
fn page_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/cli.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, page()).expect("the page can be written");
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        found == page(),
        "docs/reference/cli.md is stale: run `cargo xtask codegen cli`"
    );
}

#[test]
fn the_command_definition_is_valid() {
    Cli::command().debug_assert();
}

#[test]
fn every_command_that_talks_to_a_hub_takes_a_context() {
    let mut without = Vec::new();
    for command in Cli::command().get_subcommands() {
        let takes = |name: &str| {
            let has_flag = |it: &clap::Command| {
                it.get_arguments()
                    .any(|argument| argument.get_long() == Some(name))
            };
            has_flag(command) || command.has_subcommands() && command.get_subcommands().all(has_flag)
        };
        if !(takes("kubeconfig") && takes("data-dir") && takes("context") && takes("user")) {
            without.push(command.get_name().to_owned());
        }
    }
    let known = [
        "up",
        "simulate-edgex",
        "restore",
        "import",
        "crds",
        "completion",
        "hub",
        "scheduler",
        "controllers",
        "agent",
        "edge",
        "raven",
        "iot",
        "search",
        "pools",
        "upgrade-static-pod",
        "upgrade-agent",
    ];
    assert_eq!(without, known);
}

#[test]
fn flags_may_appear_among_the_arguments_of_label() {
    for line in [
        "deployment web a=b c- --overwrite -n shop",
        "--overwrite deployment web -n shop a=b c-",
        "deployment -n shop web --overwrite a=b c-",
    ] {
        let argv = ["tombolo", "label"].into_iter().chain(line.split(' '));
        let Command::Client(ClientCommand::Label(args)) = Cli::parse_from(argv).command else {
            panic!("{line}: unexpected command");
        };
        assert_eq!(args.words, ["deployment", "web", "a=b", "c-"], "{line}");
        assert!(args.overwrite, "{line}");
    }
}

#[test]
fn rejects_invalid_command_lines_while_parsing() {
    for line in [
        "get deploy -o nonsense",
        "delete deploy --all -l a=b",
        "delete deploy web -f file",
        "delete -f file --all",
        "delete",
        "join --name a --parent-url foo",
        "label",
        "plan",
    ] {
        let argv = std::iter::once("tombolo").chain(line.split(' '));
        assert!(Cli::try_parse_from(argv).is_err(), "{line}");
    }
}
