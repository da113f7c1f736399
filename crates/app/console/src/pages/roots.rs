//! A root with the tree of its applications, and what an application's definitions say.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleet_api::kstatus;
use fleet_api::roots::{Outline, Written, definition_title};
use fleet_api::sources::{self, EXCLUDED, MODIFIED, SUSPENDED, SYNCED};
use fleet_status::overview::{self, Report, Snapshot, text};
use machinery::json::{items, strings};
use machinery::{ApiError, meta};
use serde_json::Value;

use super::{Location, ROWS, commits, health, href, problems};
use crate::source::Source;
use crate::view::{Block, Cell, Health, Page, Section, Status, link};

/// The deepest level that the style sheet indents.
const MAX_DEPTH: u8 = 6;

/// Returns whether the hub has a Source's newest commit, whatever the health of its objects.
pub(super) fn sync_status(source: &Value) -> Status {
    let synced = overview::condition(source, SYNCED);
    match text(&synced["reason"]) {
        "" => Health::Busy.status("Pending"),
        SYNCED => Health::Ok.status(SYNCED),
        EXCLUDED => Health::Neutral.status(EXCLUDED),
        reason => {
            let health = match reason {
                SUSPENDED | MODIFIED => Health::Warning,
                "WaitingForDependency" | "Deleting" => Health::Busy,
                _ => Health::Error,
            };
            health
                .status(problems::humanize(reason))
                .note(text(&synced["message"]))
        }
    }
}

fn readiness(root: &Value) -> Status {
    match kstatus::Health::of(root) {
        kstatus::Health::Ready => Health::Ok.status("Ready"),
        kstatus::Health::Reconciling => Health::Busy.status("Updating"),
        kstatus::Health::Stalled => Health::Error.status("Not ready"),
    }
}

/// Returns the breadcrumbs of an application or root, which may have no Source.
pub(super) fn context(namespace: &str, source: Option<&Value>) -> Vec<Cell> {
    let root = source.and_then(|it| sources::Source::view(it).root());
    let root = root.map(|it| link(it, format!("/applications/{namespace}/{it}")).into());
    [
        link("Applications", "/applications".to_owned()).into(),
        namespace.into(),
    ]
    .into_iter()
    .chain(root)
    .collect()
}

/// The page of a root, or of an application that has delivered nothing.
pub(super) async fn load(
    source: &Arc<Source>,
    object: Arc<Value>,
    location: &Location,
) -> Result<Page, ApiError> {
    let snapshot = source.snapshot(Some(Arc::clone(&object))).await?;
    let (report, view) = (overview::report(&snapshot), sources::Source::view(&object));
    let mut sections = vec![problems::section(&report, &snapshot, location)];
    if view.is_root() {
        sections.extend([
            Section::new("Applications", tree(&snapshot, &report, location)),
            repository(&object),
        ]);
    }
    sections.extend(definitions(&object));
    Ok(Page {
        context: context(meta::namespace(&object), Some(&object)),
        title: meta::name(&object).to_owned(),
        status: Some(if view.is_root() {
            problems::overall(&report)
        } else {
            sync_status(&object).note("")
        }),
        actions: Vec::new(),
        sections,
    })
}

fn repository(root: &Value) -> Section {
    let (spec, revision) = (
        sources::Source::view(root).spec(),
        sources::Source::view(root).status().revision(),
    );
    let facts = [
        ("Format", spec.format().known().map_or("", |it| it.title()).into()),
        ("Path", Cell::Code(vec![spec.path().unwrap_or(".").to_owned()])),
        (
            "Commit",
            commits::cell(sources::describe(revision), revision.url(), revision.id()),
        ),
        (
            "Remotes",
            Cell::Code(spec.remotes().iter().map(str::to_owned).collect()),
        ),
        (
            "Excluded",
            Cell::Code(spec.exclude().iter().map(str::to_owned).collect()),
        ),
    ];
    Section::new("Source", [without_empty(facts)]).subtitled(spec.url())
}

fn without_empty(facts: impl IntoIterator<Item = (&'static str, Cell)>) -> Block {
    Block::Facts(
        facts
            .into_iter()
            .filter(|it| it.1 != "".into() && it.1 != Cell::Code(Vec::new()))
            .collect(),
    )
}

/// Returns the roots of a snapshot with their applications, including those that have no Subscription yet.
pub(super) fn tree(snapshot: &Snapshot, report: &Report, location: &Location) -> Vec<Block> {
    let view = sources::Source::view;
    let all = overview::source_tree(
        snapshot
            .sources
            .iter()
            .map(|it| &**it)
            .filter(|it| view(it).is_root() || view(it).root().is_some()),
    );
    let applications = health::applications(snapshot, report);
    let applications = BTreeMap::from_iter(
        applications
            .iter()
            .map(|it| (meta::namespaced_name(it.object), it)),
    );
    let (shown, pager) = location.paginate("roots", &all, ROWS);
    let rows = shown.iter().map(|&(depth, source)| {
        let (application, caption) = (
            applications.get(&meta::namespaced_name(source)),
            if depth == 0 { meta::namespace(source) } else { "" },
        );
        let depth = u8::try_from(depth).unwrap_or(MAX_DEPTH).min(MAX_DEPTH);
        [
            Cell::Branch(
                depth,
                caption.to_owned(),
                link(meta::name(source), href::application(source)),
            ),
            definition_title(source).into(),
            sync_status(source).note("").into(),
            match application {
                Some(it) => it.status.clone().into(),
                None if view(source).is_root() => readiness(source).into(),
                None => "".into(),
            },
            application.map_or("".into(), |it| it.meter()),
            view(source).status().revision().name().into(),
        ]
    });
    let table = Block::table(
        ["Source", "Definition", "Sync", "Health", "Clusters", "Commit"],
        rows,
    );
    (!all.is_empty())
        .then_some(table)
        .into_iter()
        .chain(pager)
        .collect()
}

/// Describes when a definition is applied, and what that may delete.
fn sync_policy(kind: &str, spec: &Value) -> String {
    let automated = &spec["syncPolicy"]["automated"];
    let is_automated = automated.is_object() && automated["enabled"] != false;
    let all = match kind {
        "Application" => vec![
            (is_automated, "automated", "waits for an approval"),
            (
                is_automated && automated["prune"] == true,
                "prunes",
                "does not prune",
            ),
            (
                is_automated && automated["selfHeal"] == true,
                "repairs drift",
                "only reports drift",
            ),
        ],
        "Kustomization" => vec![
            (spec["suspend"] != true, "automated", "suspended"),
            (spec["prune"] == true, "prunes", "does not prune"),
            (spec["wait"] == true, "dependents wait until it is available", ""),
        ],
        _ => vec![(spec["suspend"] == true, "suspended", "")],
    };
    let words = all
        .into_iter()
        .map(|(is_on, on, off)| if is_on { on } else { off });
    Vec::from_iter(
        words
            .chain(strings(&spec["syncPolicy"]["syncOptions"]))
            .filter(|it| !it.is_empty()),
    )
    .join(", ")
}

fn describe(written: &Written) -> Vec<Block> {
    let (kind, spec) = (meta::kind(&written.object), &written.object["spec"]);
    let sources = Vec::from_iter(
        [spec, &spec["source"], &spec["chart"]["spec"]]
            .into_iter()
            .chain(items(&spec["sources"])),
    );
    let lines = |field: &str| {
        Cell::Code(
            sources
                .iter()
                .filter_map(|it| it[field].as_str())
                .map(str::to_owned)
                .collect(),
        )
    };
    let files = sources
        .iter()
        .flat_map(|it| strings(&it["helm"]["valueFiles"]).chain(strings(&it["valuesFiles"])));
    let scope = match written.others {
        0 => written.directory.clone(),
        count => format!("{} and {count} more", written.directory),
    };
    let facts = [
        (
            "Definition",
            format!("{kind} {}", meta::namespaced_name(&written.object)).into(),
        ),
        ("Only for", scope.into()),
        ("File", Cell::Code(vec![written.position.clone()])),
        ("Repository", lines("repoURL")),
        ("Path", lines("path")),
        ("Chart", lines("chart")),
        ("Values files", Cell::Code(files.map(str::to_owned).collect())),
        ("Sync policy", sync_policy(kind, spec).into()),
    ];
    vec![
        without_empty(facts),
        Block::Yaml(codec::yaml::to_string(&written.object)),
    ]
}

/// Returns the sections with the definitions of an application, and with those of its releases.
pub(super) fn definitions(source: &Value) -> [Section; 2] {
    let Outline { definitions, omitted } = Outline::of(source);
    let (releases, own): (Vec<_>, Vec<_>) = definitions
        .iter()
        .partition(|it| meta::kind(&it.object) == "HelmRelease");
    let more = (omitted > 0).then(|| Block::text(format!("The repository has {omitted} more.")));
    let note = "as in Git, with secret values masked";
    [
        Section::new("Definition", own.into_iter().flat_map(describe).chain(more)).subtitled(note),
        Section::new("Releases", releases.into_iter().flat_map(describe)).subtitled(note),
    ]
}
