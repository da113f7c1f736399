//! The text of the files that a conversion writes or edits. No I/O.

/// The first line of a [`unit()`].
pub(crate) const UNIT_HEADER: &str = "# Written by `tombolo join --edge`";
const KUBEADM_ARGS: &str = "KUBELET_KUBEADM_ARGS=";
const EMPTY_BOOTSTRAP_FLAG: &str = "--bootstrap-kubeconfig=";
const QUOTES: [char; 2] = ['"', '\''];

/// Returns the kubelet flags that point it at the proxy. kubeadm's unit passes them after its own `--kubeconfig`, so
/// they take precedence.
fn redirect_flags(kubeconfig: &str) -> String {
    format!(" --kubeconfig={kubeconfig} {EMPTY_BOOTSTRAP_FLAG}")
}

/// Returns `kubeadm-flags.env` with the kubelet pointed at another kubeconfig. All other bytes are unchanged.
pub(crate) fn redirect_to_proxy(flags: &str, kubeconfig: &str) -> Result<String, &'static str> {
    let mut text = remove_redirect(flags, kubeconfig)?;
    let (mut offset, mut last_assignment) = (0, None);
    for line in text.split_inclusive('\n') {
        if let Some(value) = line.trim_start().strip_prefix(KUBEADM_ARGS) {
            last_assignment = Some((offset + line.trim_end().len(), value.trim()));
        }
        offset += line.len();
    }
    let (end, value) = last_assignment.ok_or("it does not set KUBELET_KUBEADM_ARGS")?;
    let insert_position = match value.chars().next() {
        Some(quote @ ('"' | '\'')) if value.len() > 1 && value.ends_with(quote) => end - 1,
        first if matches!(first, Some('"' | '\'')) || value.ends_with('\\') => {
            return Err("the value of KUBELET_KUBEADM_ARGS must be on one line, with nothing after it");
        }
        _ => end,
    };
    text.insert_str(insert_position, &redirect_flags(kubeconfig));
    Ok(text)
}

/// Returns `kubeadm-flags.env` without the flags that [`redirect_to_proxy`] added. Later edits are preserved. Each flag
/// is matched separately, because `kubeadm upgrade` sorts them.
pub(crate) fn remove_redirect(flags: &str, kubeconfig: &str) -> Result<String, &'static str> {
    let (mut text, flag) = (String::new(), format!("--kubeconfig={kubeconfig}"));
    for line in flags.split_inclusive('\n') {
        let mut line = line.to_owned();
        if !line.trim_start().starts_with(['#', ';']) {
            while remove_flag(&mut line, &flag) {
                remove_flag(&mut line, EMPTY_BOOTSTRAP_FLAG);
            }
            if line.contains(kubeconfig) {
                return Err("its --kubeconfig flag for the edge proxy was edited; remove that flag");
            }
        }
        text += &line;
    }
    Ok(text)
}

/// Removes the last word of a line that equals `flag`, with one space. Returns whether there was one.
fn remove_flag(line: &mut String, flag: &str) -> bool {
    let flag_range = line.rmatch_indices(flag).find_map(|(start, _)| {
        let end = start + flag.len();
        let (before, after) = (&line[..start], &line[end..]);
        let is_first = before.trim_end_matches(QUOTES).ends_with(KUBEADM_ARGS);
        if !after.starts_with([' ', '\t']) && !after.trim_end().trim_end_matches(QUOTES).is_empty() {
            None
        } else if before.ends_with([' ', '\t']) {
            Some(start - 1..end)
        } else {
            is_first.then(|| start..end + usize::from(after.starts_with(' ')))
        }
    });
    flag_range.map(|range| line.replace_range(range, "")).is_some()
}

/// The kubelet's kubeconfig. It has no credential: on loopback the proxy supplies the node's.
pub(crate) fn kubelet_kubeconfig(proxy_port: u16) -> String {
    codec::yaml::to_string(&serde_json::json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "edge",
        "clusters": [{"name": "edge", "cluster": {"server": format!("http://127.0.0.1:{proxy_port}")}}],
        "contexts": [{"name": "edge", "context": {"cluster": "edge"}}],
    }))
}

/// The systemd unit that runs a command line.
pub(crate) fn unit(command: &[String]) -> String {
    let words: Vec<String> = command.iter().map(|word| quote(word)).collect();
    format!(
        "{UNIT_HEADER}, and removed by `tombolo leave --edge`.
[Unit]
Description=Tombolo edge proxy
After=network.target
Before=kubelet.service
StartLimitIntervalSec=0

[Service]
ExecStart={}
Restart=always
RestartSec=1

[Install]
WantedBy=multi-user.target
",
        words.join(" ")
    )
}

/// The systemd unit that runs the rollback script until it succeeds, also after a reboot.
pub(crate) fn rollback_unit(command: &[String]) -> String {
    let words: Vec<String> = command.iter().map(|word| quote(word)).collect();
    format!(
        "[Unit]
Description=Rollback of an unconfirmed upgrade of the Tombolo edge proxy
StartLimitIntervalSec=0

[Service]
ExecStart={}
Restart=on-failure
RestartForceExitStatus=SIGHUP SIGINT SIGTERM SIGPIPE
RestartSec=1

[Install]
WantedBy=multi-user.target
",
        words.join(" ")
    )
}

/// Returns the flags of `edge` in a [`unit()`], which may have been edited.
pub(crate) fn unit_flags(unit: &str) -> Vec<String> {
    let unit = unit.replace("\r\n", "\n").replace("\\\n", " ");
    let line = unit
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix("ExecStart="));
    let line = line.unwrap_or_default().replace("%%", "%").replace("$$", "$");
    words(&line).into_iter().skip(2).collect()
}

/// Splits a setting's value according to systemd.syntax(7), "Quoting".
pub(crate) fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut open_quote) = (Vec::new(), None::<String>, None);
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match c {
            ' ' | '\t' if open_quote.is_none() => words.extend(word.take()),
            '"' | '\'' if open_quote.is_none_or(|open| open == c) => {
                open_quote = open_quote.xor(Some(c));
                word.get_or_insert_default();
            }
            '\\' => word.get_or_insert_default().extend(match chars.next() {
                Some('x') => u8::from_str_radix(&String::from_iter(chars.by_ref().take(2)), 16)
                    .ok()
                    .map(char::from),
                escaped => escaped,
            }),
            c => word.get_or_insert_default().push(c),
        }
    }
    words.into_iter().chain(word).collect()
}

/// Quotes one word of a command line according to systemd.service(5), "Command lines".
fn quote(word: &str) -> String {
    let is_safe_char = |c: char| c.is_ascii_alphanumeric() || "-_=/.:,@[]".contains(c);
    if !word.is_empty() && word.chars().all(is_safe_char) {
        return word.to_owned();
    }
    let escaped = word.chars().map(|c| match c {
        '%' | '$' => format!("{c}{c}"),
        '"' | '\\' => format!("\\{c}"),
        c if c.is_ascii_control() => format!("\\x{:02x}", u32::from(c)),
        c => c.to_string(),
    });
    format!("\"{}\"", escaped.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirecting_is_idempotent_and_restoring_gives_the_same_bytes() {
        // `^` marks where the flags are inserted.
        for marked in [
            "KUBELET_KUBEADM_ARGS=\"--a=1 --b=2^\"\n",
            "KUBELET_KUBEADM_ARGS=\"^\"",
            "KUBELET_KUBEADM_ARGS=^\n",
            "KUBELET_KUBEADM_ARGS='--a=1 ^' \r\nOTHER=1\r\n",
            "# KUBELET_KUBEADM_ARGS=\"old\"\n  KUBELET_KUBEADM_ARGS=--a=1 --b=2^\n\n",
            "KUBELET_KUBEADM_ARGS=\"--a=1\"\nKUBELET_KUBEADM_ARGS=\"--a=ü^\"\n",
        ] {
            let original = marked.replace('^', "");
            let redirected = redirect_to_proxy(&original, "/k.conf").unwrap();
            assert_eq!(
                redirected,
                marked.replace('^', " --kubeconfig=/k.conf --bootstrap-kubeconfig=")
            );
            assert_eq!(redirect_to_proxy(&redirected, "/k.conf").unwrap(), redirected);
            assert_eq!(remove_redirect(&redirected, "/k.conf").unwrap(), original);
        }
    }

    #[test]
    fn flags_are_found_after_kubeadm_upgrade_reorders_them() {
        // `B` stands for the empty `--bootstrap-kubeconfig=` flag, and `K` for the proxy's `--kubeconfig` flag.
        for (edited, restored) in [
            ("B K", ""),
            (
                "B --cloud-provider= K --node-ip=::1",
                "--cloud-provider= --node-ip=::1",
            ),
            ("--address=:: B --config=/c K", "--address=:: --config=/c"),
            ("K --v=2 B", "--v=2"),
            ("--v=2 K", "--v=2"),
            ("B B K", "B"),
            ("B --v=2", "B --v=2"),
            ("B B/own K", "B/own"),
            ("B'/own' K", "B'/own'"),
        ] {
            let [edited, restored] = [edited, restored].map(|args| {
                let args = args
                    .replace('B', EMPTY_BOOTSTRAP_FLAG)
                    .replace('K', "--kubeconfig=/k.conf");
                format!("{KUBEADM_ARGS}\"{args}\"\n")
            });
            assert_eq!(remove_redirect(&edited, "/k.conf").unwrap(), restored);
            assert_eq!(
                redirect_to_proxy(&edited, "/k.conf"),
                redirect_to_proxy(&restored, "/k.conf")
            );
        }
    }

    #[test]
    fn rejects_files_that_cannot_be_edited_safely() {
        for text in [
            "",
            "# KUBELET_KUBEADM_ARGS=\"\"\n",
            "KUBELET_KUBEADM_ARGS=\"--a=1\n --b=2\"\n",
            "KUBELET_KUBEADM_ARGS=--a=1 \\\n --b=2\n",
            "KUBELET_KUBEADM_ARGS=\"\n",
            "KUBELET_KUBEADM_ARGS=\"--kubeconfig /k.conf\"\n",
            "KUBELET_KUBEADM_ARGS=\"--kubeconfig=/k.conf.old\"\n",
        ] {
            assert!(redirect_to_proxy(text, "/k.conf").is_err(), "{text:?}");
        }
    }

    #[test]
    fn flags_are_read_back_from_a_unit() {
        let words = [
            "/bin/x", "edge", "--a=b c", "5%%$$A", "\"'\\", "x\ny", "", "ü\\x41",
        ]
        .map(String::from);
        assert_eq!(unit_flags(&unit(&words)), words[2..]);
        let edited = "[Service]\r\nExecStart=/bin/x edge  --a='b c' \\\r\n\t--d\r\n";
        assert_eq!(unit_flags(edited), ["--a=b c", "--d"]);
    }

    #[test]
    fn unit_arguments_are_escaped() {
        let words = ["/bin/x", "--a=b c", "50%$HOME", "\"\\", "x\nUser=y", ";", ""].map(String::from);
        let line = r#"ExecStart=/bin/x "--a=b c" "50%%$$HOME" "\"\\" "x\x0aUser=y" ";" """#;
        assert!(
            unit(&words).lines().any(|unit_line| unit_line == line),
            "{}",
            unit(&words)
        );
    }
}
