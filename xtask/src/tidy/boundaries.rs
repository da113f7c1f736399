//! Boundaries within crates, which the layers cannot enforce: who knows how content is stored, where I/O is banned, and who deletes.

const FLEET: &str = "crates/fleet/";

/// The modules with the stored formats of copies and attachments.
const FORMATS: [&str; 3] = ["copies", "attachments", "attachment"];
/// The files that may use them.
const FORMAT_USERS: [&str; 11] = [
    // The resolver.
    "crates/fleet/fleet-api/src/resolver.rs",
    "crates/fleet/distribution/src/attachment.rs",
    "crates/fleet/distribution/src/directories.rs",
    "crates/fleet/distribution/src/feed.rs",
    "crates/fleet/distribution/src/render/attached.rs",
    // The writers of copies, and their admission policy.
    "crates/fleet/hub/src/shadow/ownership.rs",
    "crates/fleet/hub/src/shadow/template.rs",
    "crates/fleet/application/src/charts.rs",
    "crates/fleet/fleet-api/src/install/admission.rs",
    // The writers of attachments.
    "crates/fleet/application/src/source/directory.rs",
    "crates/app/cli/src/chart.rs",
];
/// Parts of the stored names and keys.
const FORMAT_TEXTS: [&str; 3] = ["copies.tombolo.io", "apps.tombolo.io/copy", "tombolo-attachment."];

/// The folders and files that are pure, in crates that are not.
const PURE: [&str; 2] = [
    "crates/fleet/gitops/src/plan/",
    "crates/fleet/hub/src/shadow/placement.rs",
];
const IMPURE_WORDS: [&str; 11] = [
    "async",
    "await",
    "tokio",
    "futures",
    "Client",
    "Cache",
    "Mutex",
    "RwLock",
    "locked",
    "read_locked",
    "write_locked",
];
const IMPURE_MODULES: [&str; 5] = ["fs", "process", "net", "thread", "env"];
const IMPURE_TEXTS: [&str; 6] = [
    "::now",
    ".now()",
    ".elapsed()",
    ".lock()",
    "&Hub,",
    "fleet_client::Hub",
];

/// The crates that write delivered objects to members.
const DELIVERING: [&str; 2] = ["crates/fleet/deployer/", "crates/fleet/helm/"];
/// The files there that may send a DELETE.
const DELETING: [&str; 5] = [
    // With a permit, or after an admission that needs one.
    "crates/fleet/deployer/src/removal.rs",
    "crates/fleet/helm/src/gateway.rs",
    // Our own and Helm's records.
    "crates/fleet/deployer/src/deployer/job_records.rs",
    "crates/fleet/helm/src/history.rs",
    // The pods and Secrets of a pre-pull, which no application has.
    "crates/fleet/deployer/src/deployer/pre_pull.rs",
];
/// Every DELETE has one of these.
const DELETE_TEXTS: [&str; 2] = ["DeleteOptions", "DELETE"];

pub(super) fn problems(path: &str, source: &str) -> Vec<String> {
    let is_format = FORMATS
        .iter()
        .any(|it| path == format!("{FLEET}fleet-api/src/{it}.rs"));
    if !path.starts_with("crates/") || super::is_test_code(path) || is_format {
        return Vec::new();
    }
    let (is_reader, is_pure) = (
        !FORMAT_USERS.contains(&path),
        PURE.iter().any(|it| path.starts_with(it)),
    );
    let needs_permit = DELIVERING.iter().any(|it| path.starts_with(it)) && !DELETING.contains(&path);
    let problem = |(index, line): (usize, &str)| {
        if line.trim_start().starts_with("//") {
            return None;
        }
        let (found, advice) = if is_reader && let Some(found) = find(line, &FORMATS, &FORMAT_TEXTS) {
            (found, "ask `fleet_api::resolver` instead")
        } else if needs_permit && let Some(found) = find(line, &[], &DELETE_TEXTS) {
            (
                found,
                "get a permit from `deletion::decide`, and call `removal::delete`",
            )
        } else if is_pure {
            let word = words(line).find(|it| IMPURE_WORDS.contains(it));
            (
                word.or_else(|| find(line, &IMPURE_MODULES, &IMPURE_TEXTS))?,
                "a plan is pure, so pass it the result",
            )
        } else {
            return None;
        };
        Some(format!("{path}:{} uses `{found}`: {advice}", index + 1))
    };
    super::without_tests(source)
        .lines()
        .enumerate()
        .filter_map(problem)
        .collect()
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_alphanumeric() && c != '_')
}

/// Finds one of the modules in a path or an import, or else one of the texts.
fn find<'a>(line: &'a str, modules: &[&str], texts: &[&'a str]) -> Option<&'a str> {
    let is_path = |word: &str| line.trim_start().starts_with("use ") || line.contains(&format!("{word}::"));
    let module = words(line).find(|it| modules.contains(it) && is_path(it));
    module.or_else(|| texts.iter().copied().find(|it| line.contains(it)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_stored_formats_in_readers_io_in_plans_and_unpermitted_deletions() {
        let (shell, plan) = ("gitops/src/reconcile.rs", "gitops/src/plan/mod.rs");
        for (path, source, expected) in [
            (shell, "fleet_api::copies::owner(it)", 1),
            (shell, "use fleet_api::{apps, attachments as parts};", 1),
            (shell, "name.starts_with(\"tombolo-attachment.\")", 1),
            (shell, "let copies = 2;\n/// [`copies::OWNER`]", 0),
            ("hub/src/shadow/template.rs", "copies::owner(it)", 0),
            (shell, "client.get().await", 0),
            (
                "helm/src/releases.rs",
                "member.delete(resource, None, name, &DeleteOptions::default())\nMethod::DELETE",
                2,
            ),
            ("deployer/src/removal.rs", "DeleteOptions::default()", 0),
            (plan, "async fn f() {\ng().await\ntokio::spawn(h)", 3),
            (plan, "use std::{fmt, fs};\nstd::process::id()", 2),
            (plan, "client: &Client,\nInstant::now()\nall.locked()", 3),
            (plan, "let process = awaited(snapshot.now);", 0),
            ("gitops/src/plan/tests.rs", "Instant::now()", 0),
        ] {
            assert_eq!(
                problems(&format!("{FLEET}{path}"), source).len(),
                expected,
                "{source}"
            );
        }
    }
}
