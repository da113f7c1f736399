//! Commands that a user pastes into a POSIX shell.

/// Returns the command that runs `tombolo` with these arguments, which may come from a repository or a cluster.
pub(crate) fn command<'a>(arguments: impl IntoIterator<Item = &'a str>) -> String {
    let quote = |word: &str| {
        let word = fleet_client::sanitize(word);
        if !word.is_empty()
            && word
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || "-_=/.:,@".contains(it))
        {
            format!(" {word}")
        } else {
            format!(" '{}'", word.replace('\'', r"'\''"))
        }
    };
    "tombolo".to_owned() + &String::from_iter(arguments.into_iter().map(quote))
}

#[test]
fn a_shell_reads_each_argument_back() {
    let words = ["plain", "", "a b", "it's", "$(echo a)", "`b`;*", "~", "\\"];
    let script = format!("tombolo() {{ printf '<%s>' \"$@\"; }}; {}", command(words));
    let output = std::process::Command::new("sh")
        .args(["-c", &script])
        .output()
        .unwrap();
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        format!("<{}>", words.join("><"))
    );
}
