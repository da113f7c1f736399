//! Accepts kubectl's global flags before the command, as in `tombolo -n shop get deployments`.

use std::ffi::OsString;

/// Flags of the commands that may precede them. Each takes a value.
const FLAGS: [&str; 6] = [
    "-n",
    "--namespace",
    "--kubeconfig",
    "--context",
    "--user",
    "--data-dir",
];

/// Commands that hand their trailing words, the namespace among them, to kubectl.
const RUN_KUBECTL: [&str; 3] = ["exec", "logs", "port-forward"];

/// Moves those flags behind the command.
pub(super) fn move_behind_command(words: &mut Vec<OsString>) {
    let (mut kept, mut namespace, mut others) = (Vec::new(), Vec::new(), Vec::new());
    let mut rest = words.iter().skip(1);
    let command = loop {
        let Some((word, text)) = rest.next().and_then(|word| Some((word, word.to_str()?))) else {
            return;
        };
        if !text.starts_with('-') {
            break word;
        }
        let name = text.split('=').next().unwrap_or_default();
        let moved = match name {
            _ if name.starts_with("-n") || name == "--namespace" => &mut namespace,
            _ if FLAGS.contains(&name) => &mut others,
            _ => &mut kept,
        };
        moved.push(word);
        if FLAGS.contains(&text) || text == "--log" {
            moved.extend(rest.next());
        }
    };
    let mut rest: Vec<&OsString> = rest.collect();
    let at = if RUN_KUBECTL.iter().any(|name| command == name) {
        rest.iter().position(|word| *word == "--").unwrap_or(rest.len())
    } else {
        0
    };
    rest.splice(at..at, namespace);
    let all = [vec![&words[0]], kept, vec![command], others, rest];
    *words = all.into_iter().flatten().cloned().collect();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn global_flags_move_behind_the_command() {
        for (typed, meant) in [
            ("-n shop get deploy", "get -n shop deploy"),
            ("-nshop --context=a get deploy", "get --context=a -nshop deploy"),
            (
                "--namespace get --log info get cm",
                "--log info get --namespace get cm",
            ),
            (
                "--kubeconfig k -n a create cm x",
                "create --kubeconfig k -n a cm x",
            ),
            (
                "-n a --user u exec --cluster c pod -- ls -n",
                "exec --user u --cluster c pod -n a -- ls -n",
            ),
            ("get -n shop deploy", "get -n shop deploy"),
            ("--help", "--help"),
            ("-n", "-n"),
        ] {
            let line = |text: &str| -> Vec<OsString> {
                format!("tombolo {text}").split(' ').map(Into::into).collect()
            };
            let mut words = line(typed);
            move_behind_command(&mut words);
            assert_eq!(words, line(meant));
        }
    }
}
