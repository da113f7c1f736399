//! The commands `recovery` and `backup --identity`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::Path;

use application::recovery::{self, Candidate, Held, Recovery, Standing};
use clock::Env;
use fleet_api::clusters::is_ready;
use fleet_api::labels::{CLUSTER_ID, CLUSTER_NAME, CREATED_BY};
use fleet_api::names::SYSTEM_NAMESPACE;
use fleet_api::recovery::{IDENTITY_SECRET, fingerprint};
use fleet_client::definitions::Access;
use fleet_client::{Hub, sanitize};
use jiff::{SignedDuration, Timestamp};
use machinery::meta;
use machinery::selector::LabelSelector;
use sealing::signing::SigningKey;

use crate::output::print_table;
use crate::{Confirm, Error, Source};

/// How long the agents' token is valid after `recovery open`.
const OPEN_FOR: SignedDuration = SignedDuration::from_hours(24);

/// Such as `a, b, c and 7 more`.
fn some_of<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names = Vec::from_iter(names);
    match names.split_at_checked(5) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        Some(_) | None => names.join(", "),
    }
}

/// Writes the hub's identity to a file that only its owner can read.
///
/// # Errors
/// [`Error::Failed`] if the file cannot be written, or exists without `replace`.
pub async fn backup_identity(
    hub: &Hub,
    env: &Env,
    path: &Path,
    replace: bool,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let identity = recovery::identity(hub, Some(SigningKey::generate(env))).await?;
    let identity = identity.ok_or_else(|| {
        Error::Failed(format!(
            "Secret {SYSTEM_NAMESPACE}/{IDENTITY_SECRET} holds no key"
        ))
    })?;
    let write = || {
        let parent = path.parent().filter(|it| !it.as_os_str().is_empty());
        let mut file = tempfile::NamedTempFile::new_in(parent.unwrap_or(Path::new(".")))?;
        file.write_all(codec::yaml::to_string(&identity.to_identity()).as_bytes())?;
        file.as_file().sync_all()?;
        Ok::<_, std::io::Error>(if replace {
            file.persist(path)
        } else {
            file.persist_noclobber(path)
        }?)
    };
    write().map_err(|error| {
        let hint = if path.exists() && !replace {
            "; --force overwrites it"
        } else {
            ""
        };
        Error::Failed(format!("cannot write {}: {error}{hint}", path.display()))
    })?;
    let fleet = fleet_client::clusters::list(hub, "").await?;
    let lacking = Vec::from_iter(
        fleet
            .iter()
            .filter(|it| !recovery::has_record(it, &identity))
            .map(meta::name),
    );
    let (key, count) = (fingerprint(&identity.public()), fleet.len() - lacking.len());
    writeln!(
        out,
        "{}: identity {key}, which recovers {count} of {} clusters. Anyone who can read it can act as their hub.",
        path.display(),
        fleet.len()
    )?;
    if !lacking.is_empty() {
        hub.warn(&format!(
            "no record in {}: an agent gets one when it is connected",
            some_of(lacking)
        ));
    }
    Ok(())
}

/// Opens a recovery with the identity in a file, or else with the hub's own.
///
/// # Errors
/// [`Error::Failed`] if the hub's clusters depend on another identity, or the hub accepts no bootstrap tokens.
pub async fn open(
    hub: &Hub,
    env: &Env,
    file: Option<&Path>,
    front_ca: Option<&str>,
    force: bool,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let current = recovery::identity(hub, None).await?;
    let given = file.map(|path| {
        let objects = crate::read(&[Source::from(&*path.to_string_lossy())])?;
        let key = objects.iter().find_map(SigningKey::from_secret);
        key.ok_or_else(|| {
            Error::Usage(format!(
                "--identity {}: the file was not written by `tombolo backup --identity`",
                path.display()
            ))
        })
    });
    let given = given.transpose()?;
    let identity = given.as_ref().or(current.as_ref()).ok_or_else(|| {
        Error::Missing(format!("the hub has no identity: pass --identity FILE, or restore the Secret {SYSTEM_NAMESPACE}/{IDENTITY_SECRET}"))
    })?;
    if let Some(replaced) = current.as_ref().filter(|it| it.public() != identity.public()) {
        let fleet = fleet_client::clusters::list(hub, "").await?;
        let dependent = some_of(
            fleet
                .iter()
                .filter(|it| recovery::has_record(it, replaced))
                .map(meta::name),
        );
        if !dependent.is_empty() && !force {
            return Err(Error::Failed(format!(
                "this hub has another identity, which has signed the records of {dependent}; --force replaces it"
            )));
        }
        if let Some(earlier) = Recovery::read(hub).await? {
            if !earlier.candidates.is_empty() {
                return Err(Error::Failed(
                    "a recovery with another identity is open; close it first".to_owned(),
                ));
            }
            recovery::revoke_token(hub, replaced).await?;
        }
    }
    let (until, (id, secret)) = (env.now() + OPEN_FOR, identity.recovery_token());
    recovery::allow_token(hub, identity, until).await?;
    if !crate::join::is_accepted(hub, &format!("{id}.{secret}")).await {
        recovery::revoke_token(hub, identity).await?;
        return Err(Error::Failed(
            "the hub does not accept bootstrap tokens, with which agents present their records: enable --enable-bootstrap-token-auth \
             on its kube-apiserver, or join each cluster again with `tombolo join`"
                .to_owned(),
        ));
    }
    recovery::open(hub, identity, until, front_ca).await?;
    let key = fingerprint(&identity.public());
    Ok(writeln!(
        out,
        "recovery of identity {key} is open until {until:.0}\nNext: tombolo recovery status"
    )?)
}

async fn read(hub: &Hub) -> Result<Recovery, Error> {
    let missing = || Error::Missing("no recovery is open; see `tombolo recovery open --help`".to_owned());
    Recovery::read(hub).await?.ok_or_else(missing)
}

fn row(candidate: &Candidate, recovery: &Recovery) -> Vec<String> {
    let (record, cluster) = (&candidate.claim.record, &candidate.claim.record.cluster);
    let live = recovery
        .clusters
        .iter()
        .find(|it| meta::namespace(it) == cluster.namespace);
    let state = match (&candidate.standing, live) {
        (standing, _) if candidate.claim.is_dismissed && *standing != Standing::Confirmed => "Dismissed",
        (Standing::Waiting, _) => "Waiting",
        (Standing::Doubtful(_), _) => "Doubtful",
        (Standing::Refused(_), _) => "Refused",
        (Standing::Confirmed, Some(live)) if is_ready(live) => "Recovered",
        (Standing::Confirmed, Some(_)) => "Confirmed",
        (Standing::Confirmed, None) => "Removed",
    };
    let labels = cluster
        .labels
        .iter()
        .filter(|it| ![CREATED_BY, CLUSTER_ID, CLUSTER_NAME].contains(&it.0.as_str()));
    let labels = Vec::from_iter(labels.map(|(key, value)| format!("{key}={value}"))).join(",");
    Vec::from(
        [
            &cluster.name,
            state,
            &format!("{:.0}", record.issued_at),
            cluster.id(),
            &cluster.namespace,
            &labels,
        ]
        .map(|it| sanitize(it).into_owned()),
    )
}

fn describe<'a>(held: impl IntoIterator<Item = &'a Held>) -> Vec<String> {
    let mut lines = Vec::new();
    for ((subscription, changes), clusters) in recovery::by_changes(held) {
        let title = format!("{subscription} in {}", some_of(clusters));
        match changes {
            Some([]) | None => lines.push(format!("{title}: not compared yet")),
            Some(changes) => lines.extend(changes.iter().map(|it| format!("{title}: {it}"))),
        }
    }
    lines.iter().map(|it| sanitize(it).into_owned()).collect()
}

/// Lists the clusters that have presented records, and the applications that wait.
///
/// # Errors
/// [`Error::Missing`] if no recovery is open.
pub async fn status(hub: &Hub, now: Timestamp, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    let recovery = read(hub).await?;
    match recovery.until {
        Some(until) if until <= now => {
            hub.warn(&format!(
                "no cluster can return since {until:.0}; run `tombolo recovery open` again"
            ));
        }
        Some(_) => {}
        None => writeln!(
            out,
            "The recovery was closed while changes waited in {}. Release them, and run `tombolo recovery close` again.",
            some_of(recovery.clusters.iter().map(meta::name))
        )?,
    }
    let rows = Vec::from_iter(recovery.candidates.iter().map(|it| row(it, &recovery)));
    if !rows.is_empty() {
        print_table(
            out,
            &["NAME", "STATE", "RECORDED", "ID", "NAMESPACE", "LABELS"].map(str::to_owned),
            &rows,
        )?;
    } else if recovery.until.is_some() {
        writeln!(
            out,
            "No cluster has presented a record yet. An agent notices the new hub with its next report, by default within three minutes.\n\
             If their logs show a certificate error after that, run `tombolo recovery open --parent-ca FILE`."
        )?;
    }
    for Candidate { claim, standing, .. } in &recovery.candidates {
        let name = &claim.record.cluster.name;
        match standing {
            Standing::Doubtful(_) | Standing::Refused(_) if claim.is_dismissed => {}
            Standing::Doubtful(why) | Standing::Refused(why) => writeln!(out, "{name}: {why}")?,
            Standing::Confirmed if claim.is_contested => {
                writeln!(
                    out,
                    "{name}: another key has presented a record with its ID; check that the right cluster has returned"
                )?;
            }
            Standing::Waiting | Standing::Confirmed => {}
        }
    }
    if !recovery.undelivered.is_empty() {
        let names = some_of(recovery.undelivered.iter().map(String::as_str));
        writeln!(out, "\nNot delivered yet, as `tombolo status` explains: {names}")?;
    }
    if !recovery.held.is_empty() {
        writeln!(out, "\nThese changes wait for `tombolo recovery release`:")?;
        describe(&recovery.held)
            .iter()
            .try_for_each(|it| writeln!(out, "  {it}"))?;
    }
    Ok(())
}

/// Finds the only record with a name or ID.
fn named<'a>(recovery: &'a Recovery, name: &str) -> Result<&'a Candidate, Error> {
    let is_named =
        |it: &&Candidate| it.claim.record.cluster.name == name || it.claim.record.cluster.id() == name;
    match Vec::from_iter(recovery.candidates.iter().filter(is_named))[..] {
        [] => Err(Error::Missing(format!(
            "cluster {name:?} has not presented a record to an open recovery"
        ))),
        [one] => Ok(one),
        _ => Err(Error::Usage(format!(
            "several records have the name {name:?}; name one by its ID"
        ))),
    }
}

/// Dismisses the records with these names or IDs.
///
/// # Errors
/// Returns an [`Error`] if one is missing or confirmed, before any is dismissed.
pub async fn dismiss(hub: &Hub, names: &[String], out: &mut (dyn Write + Send)) -> Result<(), Error> {
    let (recovery, mut chosen) = (read(hub).await?, BTreeMap::new());
    for name in names {
        let candidate = named(&recovery, name)?;
        if candidate.standing == Standing::Confirmed {
            return Err(Error::Failed(format!(
                "cluster {name} is already confirmed; `tombolo clusters remove` takes it out of the fleet"
            )));
        }
        chosen.insert(candidate.claim.record.cluster.id(), candidate);
    }
    for candidate in chosen.into_values() {
        candidate.dismiss(hub).await?;
        writeln!(out, "cluster {} dismissed", candidate.claim.record.cluster.name)?;
    }
    Ok(())
}

/// Confirms the clusters with these names or IDs. Without any, it confirms those that match and are not doubtful.
///
/// # Errors
/// Returns an [`Error`] if a named cluster cannot be confirmed, before any is.
pub async fn confirm(
    hub: &Hub,
    names: &[String],
    selector: &LabelSelector,
    ask: Confirm,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let (recovery, mut chosen) = (read(hub).await?, Vec::new());
    for name in names {
        let candidate = named(&recovery, name)?;
        match &candidate.standing {
            Standing::Refused(why) => return Err(Error::Failed(format!("cluster {name}: {why}"))),
            Standing::Confirmed => writeln!(out, "cluster {name} is already confirmed")?,
            Standing::Waiting | Standing::Doubtful(_) => chosen.push(candidate),
        }
    }
    let is_selected =
        |it: &&Candidate| selector.matches(|key| it.claim.record.cluster.labels.get(key).map(String::as_str));
    for candidate in recovery
        .candidates
        .iter()
        .filter(|it| names.is_empty() && it.claim.is_undecided() && is_selected(it))
    {
        match &candidate.standing {
            Standing::Waiting => chosen.push(candidate),
            Standing::Doubtful(why) | Standing::Refused(why) => hub.warn(&format!(
                "skipped cluster {}: {why}",
                candidate.claim.record.cluster.name
            )),
            Standing::Confirmed => {}
        }
    }
    let mut seen = BTreeSet::new();
    if let Some(twice) = chosen
        .iter()
        .map(|it| &it.claim.record.cluster.name)
        .find(|it| !seen.insert(*it))
    {
        return Err(Error::Usage(format!(
            "only one cluster can have the name {twice:?}"
        )));
    }
    if chosen.is_empty() && names.is_empty() {
        writeln!(out, "no selected cluster waits for a confirmation")?;
    }
    let rows = Vec::from_iter(chosen.iter().map(|it| row(it, &recovery).join("  ")));
    ask.ask(
        "These clusters get what their labels select, including Secrets:",
        &rows,
    )?;
    let mut failures = Vec::new();
    for candidate in chosen {
        let name = &candidate.claim.record.cluster.name;
        match recovery.confirm(hub, candidate).await {
            Ok(None) => writeln!(out, "cluster {name} confirmed")?,
            Ok(Some(why)) => failures.push(Error::Failed(format!("cluster {name}: {why}"))),
            Err(error) => failures.push(error.into()),
        }
    }
    if failures.is_empty() {
        Ok(())
    } else {
        Err(Error::Several(failures))
    }
}

/// Lets held applications change their clusters: the named Subscriptions or all, in the named clusters or those that match.
///
/// # Errors
/// [`Error::Missing`] if a named Subscription or cluster has nothing that waits.
pub async fn release(
    hub: &Hub,
    subscriptions: &[String],
    clusters: &[String],
    selector: &LabelSelector,
    ask: Confirm,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let (recovery, mut names) = (read(hub).await?, Vec::new());
    for name in subscriptions {
        names.push(meta::namespaced_name(
            &fleet_client::subscriptions::get(hub, name, Access::Write).await?,
        ));
    }
    let is_among = |all: &[String], name: &str| all.is_empty() || all.iter().any(|it| it == name);
    let chosen = Vec::from_iter(recovery.held.iter().filter(|it| {
        is_among(&names, &it.subscription)
            && is_among(clusters, meta::name(&it.cluster))
            && selector.matches(|key| meta::label(&it.cluster, key))
    }));
    let is_found = |name: &&String| {
        chosen
            .iter()
            .any(|it| it.subscription == **name || meta::name(&it.cluster) == *name)
    };
    if let Some(idle) = names.iter().chain(clusters).find(|it| !is_found(it)) {
        return Err(Error::Missing(format!(
            "no selected change waits for {idle}; see `tombolo recovery status`"
        )));
    }
    let lines = describe(chosen.iter().copied());
    ask.ask(
        "These changes are made at once, without waves or approvals:",
        &lines,
    )?;
    for held in &chosen {
        held.release(hub).await?;
        if let Some(pause) = fleet_api::pause::Pause::of_cluster(&held.cluster) {
            hub.warn(&sanitize(&format!(
                "{} waits on, because cluster {} is {pause}",
                held.subscription,
                meta::name(&held.cluster)
            )));
        }
    }
    if lines.is_empty() {
        writeln!(out, "no selected change waits")?;
    }
    Ok(lines.iter().try_for_each(|it| writeln!(out, "released {it}"))?)
}

/// Closes the recovery.
///
/// # Errors
/// Without `force`, an [`Error`] while a change waits, or a cluster is unconfirmed or lacks an application.
pub async fn close(hub: &Hub, force: bool, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    let recovery = read(hub).await?;
    let unconfirmed = recovery.candidates.iter().filter(|it| it.claim.is_undecided());
    let held = BTreeSet::from_iter(
        recovery
            .held
            .iter()
            .map(|it| format!("{} in {}", it.subscription, meta::name(&it.cluster))),
    );
    let obstacles = [
        (
            some_of(held.iter().map(String::as_str)),
            "changes wait for `tombolo recovery release`, and go on waiting after --force",
        ),
        (
            some_of(unconfirmed.map(|it| &*it.claim.record.cluster.name)),
            "clusters are not confirmed, and stay out with --force or `tombolo recovery dismiss`",
        ),
        (
            some_of(recovery.undelivered.iter().map(String::as_str)),
            "applications have not reached their clusters, and are not compared with them after --force",
        ),
    ];
    let problems = Vec::from_iter(
        obstacles
            .iter()
            .filter(|it| !it.0.is_empty())
            .map(|(names, problem)| Error::Failed(format!("{problem}: {}", sanitize(names)))),
    );
    if !problems.is_empty() && !force {
        return Err(Error::Several(problems));
    }
    recovery.close(hub).await?;
    Ok(writeln!(
        out,
        "recovery closed\nWhat no application has taken over stays in the clusters. In a minute, this lists it:\n  \
         kubectl get events -A --field-selector=reason=ObjectKept"
    )?)
}
