//! Runs the steps of one history against the fleet, and asks the judge after each.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context as _;
use rig::{Api, lock, output, pause};
use serde_json::{Value, json};

use crate::fleet::{Fleet, Turn};
use crate::history::Foreign;
use crate::judge::{self, Cause, Fault, Intent, Phase, Verdict};
use crate::model::{APPS, App, Key, Kind, Namespace};
use crate::observed::{list, text};
use crate::plan::{Action, ROLLOUTS, SOURCES, SUBSCRIPTIONS, Step, Wait};
use crate::render::{FAIL_FAST, RETENTION, Renderer, URL};
use crate::watcher::{Record, Watcher};

/// How long a step may take. The program checks some waiting objects only once a minute.
pub(crate) const PATIENCE: Duration = Duration::from_secs(150);
/// How long the members must be without a write before a step counts as over.
const QUIET: Duration = Duration::from_millis(700);
const POLL: Duration = Duration::from_millis(100);
const APPROVE: &str = "apps.tombolo.io/approve";
/// A purge deletes what the hub lists, which lags behind the members, so the last one is repeated.
const PURGE_INTERVAL: Duration = Duration::from_secs(4);

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Symptom {
    Deleted(Key),
    Left(Key),
    /// A workload lacks its content, or this object.
    Missing(Key),
    /// The step could not be carried out, or did not settle.
    Stuck,
}

#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) signature: String,
    pub(crate) detail: String,
    pub(crate) symptom: Symptom,
    pub(crate) step: usize,
    pub(crate) member: usize,
}

pub(crate) struct Driver<'a> {
    fleet: &'a Fleet,
    watcher: &'a Watcher,
    renderer: &'a Renderer,
    members: &'a [Api],
    record: Arc<Mutex<Record>>,
    /// By member.
    phases: Vec<Vec<Phase>>,
    repository: PathBuf,
    commit: String,
    /// The generation that the explorer's last write gave each Source.
    generations: BTreeMap<App, i64>,
    /// The revision of each Subscription when the step began.
    revisions: BTreeMap<App, i64>,
    step: usize,
    turn: Option<Turn<'a>>,
}

impl<'a> Driver<'a> {
    pub(crate) fn new(fleet: &'a Fleet, watcher: &'a Watcher, renderer: &'a Renderer) -> Self {
        let members = if renderer.settings.waves {
            &fleet.members[..]
        } else {
            &fleet.members[..1]
        };
        Self {
            fleet,
            watcher,
            renderer,
            members,
            record: watcher.register(&renderer.id),
            phases: vec![Vec::new(); members.len()],
            repository: fleet.rig.path(&renderer.id),
            commit: String::new(),
            generations: BTreeMap::new(),
            revisions: BTreeMap::new(),
            step: 0,
            turn: None,
        }
    }

    /// Runs the steps up to the first failure, and then removes what the history has left.
    pub(crate) fn run(mut self, steps: &[Step]) -> Option<Failure> {
        let failure = steps.iter().enumerate().find_map(|(index, step)| {
            self.step = index;
            self.run_step(step)
                .unwrap_or_else(|error| Some(self.stuck("cannot run a step", format!("{error:#}"))))
        });
        *lock(&self.fleet.last_step) = self.watcher.now();
        let cleaned = self.clean_up();
        self.watcher.forget(&self.renderer.id);
        failure.or(cleaned
            .err()
            .map(|error| self.stuck("cannot clean up", format!("{error:#}"))))
    }

    fn run_step(&mut self, step: &Step) -> anyhow::Result<Option<Failure>> {
        // The member stays offline from one step to the next, and returns only when the judge expects it.
        let was_offline = self.phases[0].last().is_some_and(|it| it.intent.is_offline);
        if was_offline {
            self.begin(&step.during, false)?;
        }
        if !(was_offline && step.during.is_offline) {
            self.turn = None;
            self.turn = Some(self.fleet.take_turn(step.during.is_offline)?);
        }
        *lock(&self.fleet.last_step) = self.watcher.now();
        if !was_offline {
            self.begin(&step.during, false)?;
        }
        self.revisions = APPS
            .iter()
            .map(|app| (*app, revision(&self.hub(SUBSCRIPTIONS, *app))))
            .collect();
        for action in &step.actions {
            self.act(action)?;
        }
        let (in_members, on_hub): (Vec<&Wait>, _) = step
            .waits
            .iter()
            .partition(|it| matches!(it, Wait::Retention | Wait::Collected));
        for wait in on_hub {
            if let Some(failure) = self.wait(step, wait)? {
                return Ok(Some(failure));
            }
        }
        self.wait_until_quiet();
        self.begin(&step.after, true)?;
        for wait in in_members {
            if let Some(failure) = self.wait(step, wait)? {
                return Ok(Some(failure));
            }
        }
        Ok(self.wrong_deletion())
    }

    fn begin(&mut self, intent: &Intent, is_settled: bool) -> anyhow::Result<()> {
        let _running = self.fleet.running();
        for (member, api) in self.members.iter().enumerate() {
            let (start, mut intent) = (self.watcher.now(), intent.clone());
            let listed = api
                .request("GET", "/api/v1/namespaces/default/limitranges", None)?
                .context("cannot list")?;
            if member > 0 {
                intent = intent.in_later_wave();
            }
            let resource_version = text(&listed["metadata"]["resourceVersion"]).parse()?;
            self.phases[member].push(Phase {
                step: self.step,
                is_settled,
                start,
                resource_version,
                intent,
            });
        }
        Ok(())
    }

    fn act(&mut self, action: &Action) -> anyhow::Result<()> {
        let (hub, renderer, _running) = (&self.fleet.hub, self.renderer, self.fleet.running());
        match action {
            Action::Commit(files) => self.commit(files)?,
            Action::CreateSource(app) => {
                let source = renderer.source(*app, &self.repository.to_string_lossy());
                hub.request("POST", SOURCES, Some(&source))?
                    .context("the hub has no Sources")?;
            }
            Action::DeleteSource(app) => {
                drop(hub.request("DELETE", &format!("{SOURCES}/{}", renderer.app(*app)), None)?)
            }
            Action::Patch(path, app, patch) => {
                let patched = hub
                    .request("PATCH", &format!("{path}/{}", renderer.app(*app)), Some(patch))?
                    .context("the application is gone")?;
                if *path == SOURCES {
                    self.generations.insert(
                        *app,
                        patched["metadata"]["generation"].as_i64().unwrap_or_default(),
                    );
                }
            }
            Action::Run(arguments) => {
                let outcome = output(self.fleet.rig.tombolo(&[]).args(arguments), "");
                // A purge fails if nothing is listed. One that fails wrongly shows as a leftover.
                if !arguments.iter().any(|it| it == "purge") {
                    outcome?;
                }
            }
            Action::RollBack(release) => {
                for number in 1..=self.members.len() {
                    let kubeconfig = self.fleet.rig.path(&format!("member-{number}.kubeconfig"));
                    let mut helm = self.fleet.rig.client("helm", &kubeconfig)?;
                    output(helm.args(renderer.rollback(*release).split(' ')), "")?;
                }
            }
            Action::Create(foreign) => self
                .members
                .iter()
                .try_for_each(|api| self.create(api, foreign))?,
            Action::Mark(key, (annotation, value)) => {
                self.in_members(
                    "PATCH",
                    key,
                    Some(&json!({"metadata": {"annotations": {*annotation: value}}})),
                )?;
            }
            Action::Delete(key) => self.in_members("DELETE", key, None)?,
        }
        Ok(())
    }

    fn in_members(&self, method: &str, key: &Key, body: Option<&Value>) -> anyhow::Result<()> {
        self.members
            .iter()
            .try_for_each(|api| api.request(method, &self.renderer.path(key), body).map(drop))
    }

    fn create(&self, api: &Api, foreign: &Foreign) -> anyhow::Result<()> {
        let mut object = self.renderer.foreign(foreign);
        for key in foreign
            .item
            .uses
            .iter()
            .chain(&foreign.owner)
            .cloned()
            .chain(foreign.item.key.containers())
        {
            let found = api.request("GET", &self.renderer.path(&key), None)?;
            let Some(found) = found.filter(|it| it["metadata"]["deletionTimestamp"].is_null()) else {
                return Ok(());
            };
            if foreign.owner.as_ref() == Some(&key) {
                object["metadata"]["ownerReferences"][0]["uid"] = found["metadata"]["uid"].clone();
            }
        }
        api.request(
            "POST",
            &self.renderer.collection(&foreign.item.key),
            Some(&object),
        )
        .map(drop)
    }

    fn commit(&mut self, files: &BTreeMap<String, String>) -> anyhow::Result<()> {
        let git = |line: &str, input: &str| {
            output(
                self.fleet
                    .rig
                    .command("git")
                    .arg("--git-dir")
                    .arg(&self.repository)
                    .args(line.split(' ')),
                input,
            )
        };
        let mut stream =
            "commit refs/heads/main\nmark :1\ncommitter Explorer <explorer@example.com> now\ndata 4\nEdit\n"
                .to_owned();
        if self.commit.is_empty() {
            git("init --quiet --bare --template= --initial-branch=main", "")?;
        } else {
            stream.push_str(&format!("from {}\ndeleteall\n", self.commit));
        }
        for (path, content) in files {
            let content = content.replace(URL, &self.repository.to_string_lossy());
            stream.push_str(&format!(
                "M 100644 inline {path}\ndata {}\n{content}\n",
                content.len()
            ));
        }
        let id = git(
            "fast-import --quiet --date-format=now",
            &format!("{stream}\nget-mark :1\n"),
        )?;
        id.trim().clone_into(&mut self.commit);
        Ok(())
    }

    fn wait(&mut self, step: &Step, wait: &Wait) -> anyhow::Result<Option<Failure>> {
        let start = self.watcher.now();
        let (mut judged, mut purged) = (None, start);
        let (mut fault, is_in_members) = (None, matches!(wait, Wait::Collected | Wait::Delivered));
        loop {
            self.watcher.check()?;
            let (now, last_event) = (self.watcher.now(), lock(&self.record).last_event);
            // Judging replays the whole history, so it waits until there is something new and the members are quiet.
            let is_due = is_in_members || now > start + Duration::from_secs(10);
            if is_due && judged != Some(last_event) && now > last_event + QUIET {
                if let Some(failure) = self.wrong_deletion() {
                    return Ok(Some(failure));
                }
                judged = Some(last_event);
                fault = self.verdicts().find_map(|(member, verdict)| {
                    Some(if *wait == Wait::Delivered {
                        failure(member, verdict.missing?, Symptom::Missing)
                    } else {
                        failure(member, verdict.leftovers.into_iter().next()?, Symptom::Left)
                    })
                });
            }
            if self.is_over(wait, now - start) || is_in_members && judged.is_some() && fault.is_none() {
                return Ok(None);
            }
            // By condition 2, a deletion waits for the charts of all other Sources, and so for the other histories.
            let is_deletion = matches!(wait, Wait::Collected | Wait::Deleted(_));
            let since = if is_deletion {
                start.max(*lock(&self.fleet.last_step))
            } else {
                start
            };
            if now > since + PATIENCE {
                let failure = fault
                    .filter(|_| is_in_members)
                    .unwrap_or_else(|| self.unsettled(step, wait));
                return Ok(self.wrong_deletion().or(Some(failure)));
            }
            if step.after.cause == Cause::Purge && now > purged + PURGE_INTERVAL {
                step.actions.iter().try_for_each(|it| self.act(it))?;
                purged = now;
            }
            self.tend_rollouts()?;
            pause(POLL);
        }
    }

    /// Approves the waves of a root, and makes its Rollouts fail fast, for which it has no field.
    fn tend_rollouts(&self) -> anyhow::Result<()> {
        let mut patches = Vec::new();
        for ((_, name), rollout) in lock(&self.record).hub.iter().filter(|it| it.0.0 == ROLLOUTS) {
            let (annotations, version) = (
                &rollout["metadata"]["annotations"],
                text(&rollout["status"]["targetVersion"]),
            );
            if annotations[FAIL_FAST].is_null() {
                patches.push((name.clone(), FAIL_FAST, "true".to_owned()));
            } else if condition(rollout, "Progressing")["reason"] == "WaitingForApproval"
                && annotations[APPROVE].is_null()
            {
                patches.push((name.clone(), APPROVE, format!("{version}/rest")));
            }
        }
        for (name, key, value) in patches {
            let (_running, patch) = (
                self.fleet.running(),
                json!({"metadata": {"annotations": {key: value}}}),
            );
            self.fleet
                .hub
                .request("PATCH", &format!("{ROLLOUTS}/{name}"), Some(&patch))?;
        }
        Ok(())
    }

    fn is_over(&self, wait: &Wait, elapsed: Duration) -> bool {
        let record = lock(&self.record);
        let get = |path, app: &App| {
            record
                .hub
                .get(&(path, self.renderer.app(*app)))
                .unwrap_or(&Value::Null)
        };
        let is_synced = |app: &App| {
            let status = &get(SOURCES, app)["status"];
            status["revision"]["id"] == self.commit.as_str()
                && status["observedGeneration"].as_i64() >= self.generations.get(app).copied()
        };
        let is_current = |app: &App| {
            get(SUBSCRIPTIONS, app)["status"]["observedRevision"] == revision(get(SUBSCRIPTIONS, app))
        };
        let is_ready = |path, app: &App| condition(get(path, app), "Ready")["status"] == "True";
        let is_new =
            |app: &App| Some(&revision(get(SUBSCRIPTIONS, app))) > self.revisions.get(app) && is_current(app);
        match wait {
            Wait::Ready(app) => {
                is_synced(app) && is_ready(SOURCES, app) && is_current(app) && is_ready(SUBSCRIPTIONS, app)
            }
            Wait::RootReady => {
                let root = record
                    .hub
                    .get(&(SOURCES, self.renderer.root()))
                    .unwrap_or(&Value::Null);
                root["status"]["revision"]["id"] == self.commit.as_str()
                    && condition(root, "Ready")["status"] == "True"
            }
            Wait::Held => record.hub.values().any(is_unreadable),
            Wait::Restored(app) => is_new(app) && is_ready(SUBSCRIPTIONS, app),
            Wait::RenderFailed(app) => is_unreadable(get(SOURCES, app)),
            Wait::Reported(app, name) => {
                let conditions = list(&get(SUBSCRIPTIONS, app)["status"]["conditions"]);
                // A Job that has only started is unavailable too.
                let reports = |it: &Value| {
                    let message = text(&it["message"]);
                    it["status"] == "False"
                        && message.contains(name)
                        && (it["type"] == "Applied" || message.to_lowercase().contains("fail"))
                };
                is_synced(app)
                    && is_new(app)
                    && (conditions.iter().any(reports)
                        || is_ready(SOURCES, app) && is_ready(SUBSCRIPTIONS, app))
            }
            Wait::RolledBack(app) => {
                let status = &get(ROLLOUTS, app)["status"];
                let is_newest = |it: &Value| {
                    it["version"] == status["failedVersion"]
                        && it["number"] == revision(get(SUBSCRIPTIONS, app))
                };
                let is_recorded = Some(&revision(get(SUBSCRIPTIONS, app))) > self.revisions.get(app);
                is_synced(app)
                    && is_recorded
                    && (status["phase"] == "RolledBack"
                        || status["phase"] == "Failed" && status["stableVersion"].is_null())
                    && list(&status["revisions"]).iter().any(is_newest)
            }
            Wait::Deleted(app) => get(SOURCES, app).is_null() && get(SUBSCRIPTIONS, app).is_null(),
            Wait::Retention => elapsed > RETENTION + Duration::from_secs(2),
            Wait::Delivered | Wait::Collected => false,
        }
    }

    /// A release that keeps failing is never quiet for long, so the wait is bounded.
    fn wait_until_quiet(&self) {
        let start = self.watcher.now();
        while self.watcher.now() < start.max(lock(&self.record).last_event).min(start + 10 * QUIET) + QUIET {
            pause(POLL);
        }
    }

    fn verdicts(&self) -> impl Iterator<Item = (usize, Verdict)> {
        let retention = if self.renderer.settings.retention {
            RETENTION
        } else {
            Duration::ZERO
        };
        self.phases.iter().enumerate().map(move |(member, phases)| {
            let events = lock(&self.record)
                .events
                .get(&member)
                .cloned()
                .unwrap_or_default();
            (member, judge::judge(phases, &events, retention))
        })
    }

    /// The watches of different kinds are not in step, so a fault counts only if it is still one when they have caught up.
    fn wrong_deletion(&self) -> Option<Failure> {
        let find = || {
            self.verdicts()
                .find_map(|(member, verdict)| Some(failure(member, verdict.deletion?, Symptom::Deleted)))
        };
        find().filter(|_| !self.fleet.options.ignore_deletions)?;
        self.wait_until_quiet();
        find()
    }

    fn hub(&self, path: &'static str, app: App) -> Value {
        lock(&self.record)
            .hub
            .get(&(path, self.renderer.app(app)))
            .cloned()
            .unwrap_or_default()
    }

    fn unsettled(&self, step: &Step, wait: &Wait) -> Failure {
        let mut detail = format!("{wait:?} did not happen within {} s", PATIENCE.as_secs());
        for ((_, name), object) in &lock(&self.record).hub {
            for condition in list(&object["status"]["conditions"])
                .iter()
                .filter(|it| it["type"] == "Ready" && it["status"] != "True")
            {
                detail.push_str(&format!(
                    "; {} {name}: {}",
                    text(&object["kind"]),
                    text(&condition["message"])
                ));
            }
            for failure in list(&object["status"]["failures"]) {
                detail.push_str(&format!("; {name} has failed: {}", text(&failure["reason"])));
            }
        }
        let wait = format!("{wait:?}");
        self.stuck(
            &format!(
                "never settles: not {} ({:?})",
                wait.split('(').next().unwrap_or_default(),
                step.after.cause
            ),
            detail,
        )
    }

    fn stuck(&self, signature: &str, detail: String) -> Failure {
        Failure {
            signature: signature.to_owned(),
            detail,
            symptom: Symptom::Stuck,
            step: self.step,
            member: 0,
        }
    }

    fn clean_up(&mut self) -> anyhow::Result<()> {
        let _running = self.fleet.running();
        // A Rollout with an approval would keep its Source.
        for path in [SOURCES, ROLLOUTS] {
            let names = Vec::from_iter(
                lock(&self.record)
                    .hub
                    .keys()
                    .filter(|it| it.0 == path)
                    .map(|it| it.1.clone()),
            );
            for name in names.iter().filter(|it| path == ROLLOUTS || !it.contains('.')) {
                self.fleet
                    .hub
                    .request("DELETE", &format!("{path}/{name}"), None)?;
            }
        }
        let keys = [
            Key::delivered_namespace(),
            Key::new(Kind::Namespace, Namespace::Existing, ""),
            Key::crd(),
        ];
        for (api, key) in self
            .members
            .iter()
            .flat_map(|api| keys.iter().map(move |key| (api, key)))
        {
            // A Namespace that is already terminating refuses a second DELETE.
            let path = self.renderer.path(key);
            if api
                .request("GET", &path, None)?
                .is_some_and(|it| it["metadata"]["deletionTimestamp"].is_null())
            {
                api.request("DELETE", &path, None)?;
            }
        }
        Ok(())
    }
}

fn failure(
    member: usize,
    Fault {
        signature,
        key,
        step,
        context,
    }: Fault,
    symptom: fn(Key) -> Symptom,
) -> Failure {
    Failure {
        signature,
        detail: format!("{key} in member-{}{context}", member + 1),
        symptom: symptom(key),
        step,
        member,
    }
}

/// The condition of a type, if it describes the object's current generation.
fn condition<'a>(object: &'a Value, name: &str) -> &'a Value {
    let is_current =
        |it: &&Value| it["type"] == name && it["observedGeneration"] == object["metadata"]["generation"];
    list(&object["status"]["conditions"])
        .iter()
        .find(is_current)
        .unwrap_or(&Value::Null)
}

fn is_unreadable(source: &Value) -> bool {
    matches!(
        text(&condition(source, "Synced")["reason"]),
        "RenderFailed" | "Held" | "Excluded"
    )
}

fn revision(subscription: &Value) -> i64 {
    text(&subscription["metadata"]["annotations"]["apps.tombolo.io/current-revision"])
        .parse()
        .unwrap_or_default()
}
