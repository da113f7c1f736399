//! The environment that systemd gives a service, read from its files according to systemd.exec(5).
//!
//! `systemctl show` would not do: it lists the environment files without their content.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use crate::host::Host;
use crate::{Error, files};

/// systemd's directories, the one that takes precedence first.
const DIRECTORIES: [&str; 5] = [
    "/etc/systemd",
    "/run/systemd",
    "/usr/local/lib/systemd",
    "/usr/lib/systemd",
    "/lib/systemd",
];

pub(crate) fn of_service(host: &Host, service: &str) -> Result<BTreeMap<String, String>, Error> {
    let manager = configuration(host, "system.conf", &[])?;
    let unit = configuration(host, &format!("system/{service}"), &["system/service.d"])?;
    let assignments = [
        values(&manager, "DefaultEnvironment"),
        values(&unit, "Environment"),
    ]
    .concat();
    let mut variables = BTreeMap::new();
    for word in assignments.iter().flat_map(|line| files::words(line)) {
        variables.extend(
            word.split_once('=')
                .map(|(name, value)| (name.to_owned(), value.to_owned())),
        );
    }
    for path in values(&unit, "EnvironmentFile") {
        let path = path.trim_start_matches('-');
        // Under --root, the paths that a conversion writes have that prefix already.
        let path = path.strip_prefix(&host.path("")).unwrap_or(path);
        variables.extend(parse_file(&read(host, path)?));
    }
    Ok(variables)
}

/// Returns the text of a file, which is empty if there is none. A comment may be in any encoding.
fn read(host: &Host, path: &str) -> Result<String, Error> {
    let path = host.path(path);
    let bytes = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        read => read.map_err(Error::file("read", Path::new(&path)))?,
    };
    Ok(machinery::encoding::decode_lossy(&bytes).replace("\r\n", "\n"))
}

/// Returns the lines of the file `name` and then of its drop-ins, with continued lines joined.
fn configuration(host: &Host, name: &str, shared_drop_ins: &[&str]) -> Result<String, Error> {
    let mut main = DIRECTORIES.iter().map(|directory| format!("{directory}/{name}"));
    let (own_drop_ins, mut drop_ins) = (format!("{name}.d"), BTreeMap::new());
    for subdirectory in [&[own_drop_ins.as_str()], shared_drop_ins].concat() {
        for directory in DIRECTORIES.map(|directory| format!("{directory}/{subdirectory}")) {
            for entry in fs::read_dir(host.path(&directory))
                .into_iter()
                .flatten()
                .flatten()
            {
                if entry
                    .path()
                    .extension()
                    .is_some_and(|extension| extension == "conf")
                {
                    let path = format!("{directory}/{}", entry.file_name().display());
                    drop_ins.entry(entry.file_name()).or_insert(path);
                }
            }
        }
    }
    let mut joined = String::new();
    for path in main
        .find(|path| host.exists(path))
        .into_iter()
        .chain(drop_ins.into_values())
    {
        for line in read(host, &path)?.lines().map(str::trim) {
            if !line.starts_with(['#', ';']) {
                joined.extend(line.strip_suffix('\\').map_or([line, "\n"], |start| [start, " "]));
            }
        }
        joined.push('\n');
    }
    Ok(joined)
}

/// Returns the values of a setting that accumulates. An empty one discards those before it.
fn values(configuration: &str, setting: &str) -> Vec<String> {
    let mut values = Vec::new();
    for (key, value) in configuration.lines().filter_map(|line| line.split_once('=')) {
        match value.trim() {
            _ if key.trim() != setting => {}
            "" => values.clear(),
            value => values.push(value.replace("%%", "%")),
        }
    }
    values
}

/// Parses an `EnvironmentFile`.
fn parse_file(text: &str) -> Vec<(String, String)> {
    let (mut variables, mut rest) = (Vec::new(), text);
    while !rest.is_empty() {
        let (line, after) = rest.split_once('\n').unwrap_or((rest, ""));
        let assignment = line
            .split_once('=')
            .filter(|_| !line.trim_start().starts_with(['#', ';']));
        let Some((name, _)) = assignment else {
            rest = after;
            continue;
        };
        let mut chars = rest[name.len() + 1..].chars();
        let (mut value, mut quote, mut is_bare) = (String::new(), None, false);
        while let Some(c) = chars.next() {
            match (quote, c) {
                (None, '\n') => break,
                (None, ' ' | '\t') if !is_bare => {}
                (None, '"' | '\'') if !is_bare => quote = Some(c),
                (Some(open), _) if open == c => quote = None,
                (None | Some('"'), '\\') => match chars.next() {
                    None | Some('\n') => {}
                    Some(next) if quote.is_some() && !ESCAPED.contains(&next) => value.extend([c, next]),
                    Some(next) => value.push(next),
                },
                _ => {
                    is_bare |= quote.is_none();
                    value.push(c);
                }
            }
        }
        variables.push((name.trim().to_owned(), value));
        rest = chars.as_str();
    }
    variables
}

/// What a backslash escapes within double quotes.
const ESCAPED: [char; 4] = ['\\', '"', '$', '`'];

/// Returns a line of an `EnvironmentFile`.
pub(crate) fn assignment(name: &str, value: &str) -> String {
    let escaped = ESCAPED
        .iter()
        .fold(value.to_owned(), |text, c| text.replace(*c, &format!("\\{c}")));
    format!("{name}=\"{escaped}\"\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_files_are_read_as_systemd_reads_them() {
        for (text, expected) in [
            ("A=b", "b"),
            ("# A='\n; A=c\nnonsense\n A = \"b c\" \n", "b c"),
            ("A=b'c#d\n", "b'c#d"),
            ("A='b\\$\"'\n", "b\\$\""),
            ("A=\"b\\$\\c\"\n", "b$\\c"),
            ("A=b,\\\nc\n", "b,c"),
            ("A=\"b,\nB=c\"\n", "b,\nB=c"),
            ("A=\n", ""),
            (&assignment("A", "ü\\\"'$`%40 \\"), "ü\\\"'$`%40 \\"),
        ] {
            assert_eq!(
                parse_file(text),
                [("A".to_owned(), expected.to_owned())],
                "{text:?}"
            );
        }
    }
}
