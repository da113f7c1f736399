//! Accepts kubectl's global flags before the command, as in `tombolo -n shop get deployments`.

use std::ffi::OsString;

/// The flags that may precede their command. Each takes a value.
const FLAGS: [&str; 6] = [
    "-n",
    "--namespace",
    "--kubeconfig",
    "--context",
    "--user",
    "--data-dir",
];

/// The commands that pass their trailing arguments, including the namespace, to kubectl.
const RUN_KUBECTL: [&str; 3] = ["exec", "logs", "port-forward"];

/// Moves the leading flags after the command.
pub(super) fn move_after_command(args: &mut Vec<OsString>) {
    let (mut kept, mut namespace, mut others) = (Vec::new(), Vec::new(), Vec::new());
    let mut rest = args.iter().skip(1);
    let command = loop {
        let Some((arg, text)) = rest.next().and_then(|arg| Some((arg, arg.to_str()?))) else {
            return;
        };
        if !text.starts_with('-') {
            break arg;
        }
        let name = text.split('=').next().unwrap_or_default();
        let moved = match name {
            _ if name.starts_with("-n") || name == "--namespace" => &mut namespace,
            _ if FLAGS.contains(&name) => &mut others,
            _ => &mut kept,
        };
        moved.push(arg);
        if FLAGS.contains(&text) || text == "--log" {
            moved.extend(rest.next());
        }
    };
    let mut rest: Vec<&OsString> = rest.collect();
    let index = if RUN_KUBECTL.iter().any(|name| command == name) {
        rest.iter().position(|arg| *arg == "--").unwrap_or(rest.len())
    } else {
        0
    };
    rest.splice(index..index, namespace);
    let all = [vec![&args[0]], kept, vec![command], others, rest];
    *args = all.into_iter().flatten().cloned().collect();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn global_flags_move_after_the_command() {
        for (typed, expected) in [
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
            let mut args = line(typed);
            move_after_command(&mut args);
            assert_eq!(args, line(expected));
        }
    }
}
