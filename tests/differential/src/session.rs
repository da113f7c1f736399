//! Requests that fit any server ([`Step`]), and one sequence of them on one server ([`Session`]), under names of
//! its own and with nothing left behind.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use machinery::patch::merge_patch;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::rest::is_at_rest;
use crate::scrub::Placeholders;
use crate::server::{Answer, Server};
use crate::{Kind, items, text};

/// The pauses between looks at what a server has yet to do: 90 s in all, for kube-apiserver leaves a FlowSchema that
/// changes often alone for up to 75 s.
fn pauses() -> impl Iterator<Item = Duration> {
    (1..135).map(|look| Duration::from_millis(10 * look))
}

/// What a request does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Verb {
    Get,
    Create,
    /// Updates with the body.
    Replace,
    /// Gets the object, merges the body into it and updates with that.
    Edit,
    MergePatch,
    JsonPatch,
    StrategicPatch,
    Apply,
    Delete,
}

impl Verb {
    /// Method and content type.
    fn http(self) -> (&'static str, &'static str) {
        match self {
            Self::Get => ("GET", "application/json"),
            Self::Create => ("POST", "application/json"),
            Self::Replace | Self::Edit => ("PUT", "application/json"),
            Self::MergePatch => ("PATCH", "application/merge-patch+json"),
            Self::JsonPatch => ("PATCH", "application/json-patch+json"),
            Self::StrategicPatch => ("PATCH", "application/strategic-merge-patch+json"),
            Self::Apply => ("PATCH", "application/apply-patch+yaml"),
            Self::Delete => ("DELETE", "application/json"),
        }
    }
}

/// One request, with placeholders.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(crate) verb: Verb,
    pub(crate) path: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) query: Vec<String>,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub(crate) body: Value,
    /// How the body came about, for people.
    #[serde(skip)]
    pub(crate) notes: Vec<String>,
}

impl Step {
    pub(crate) fn new(verb: Verb, path: impl Into<String>, body: Value) -> Self {
        Self {
            verb,
            path: path.into(),
            query: Vec::new(),
            body,
            notes: Vec::new(),
        }
    }

    /// Whether it may change what is stored.
    pub(crate) fn changes(&self) -> bool {
        self.verb != Verb::Get && !self.query.iter().any(|option| option == "dryRun=All")
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} {}?{} {}",
            self.verb,
            self.path,
            self.query.join("&"),
            self.body
        )
    }
}

/// A server with the namespaces and CRDs of one run. Sequences that run at once have a lane each.
#[derive(Debug)]
pub(crate) struct Site {
    server: Server,
    env: clock::Env,
    run: String,
    sessions: Cell<u32>,
    lanes: Cell<usize>,
    furniture: BTreeSet<String>,
}

impl Site {
    /// Makes a namespace for each lane, and the CRDs of the kinds.
    pub(crate) async fn open(server: Server, kinds: &[Kind], lanes: usize) -> Result<Self> {
        let env = clock::Env::system();
        let mut site = Self {
            server,
            run: env.suffix(5),
            env,
            sessions: Cell::new(0),
            lanes: Cell::new(lanes),
            furniture: BTreeSet::new(),
        };
        for lane in 0..lanes {
            let made = site.make_namespace(lane).await?;
            site.furniture.extend(made);
        }
        for crd in kinds.iter().filter_map(|kind| kind.crd.clone()) {
            let collection = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
            let made = site.make(0, [(collection, crd)]).await?;
            site.furniture.extend(made);
        }
        for kind in kinds.iter().filter(|kind| kind.crd.is_some()) {
            site.await_served(kind).await?;
        }
        Ok(site)
    }

    /// Creates objects, each in its collection; tells their paths.
    async fn make(
        &self,
        lane: usize,
        objects: impl IntoIterator<Item = (&str, Value)>,
    ) -> Result<BTreeSet<String>> {
        let mut session = self.session(lane);
        for (collection, object) in objects {
            let answer = session.send(&Step::new(Verb::Create, collection, object)).await?;
            ensure!(answer.is_success(), "{collection}: {}", answer.body);
        }
        Ok(session.created)
    }

    async fn make_namespace(&self, lane: usize) -> Result<BTreeSet<String>> {
        let named = |name: &str| json!({"metadata": {"name": name}});
        let objects = [
            ("/api/v1/namespaces", named("$NAMESPACE")),
            ("/api/v1/namespaces/$NAMESPACE/serviceaccounts", named("default")),
        ];
        self.make(lane, objects).await
    }

    async fn await_served(&self, kind: &Kind) -> Result<()> {
        let list = Step::new(
            Verb::Get,
            kind.collection(&kind.versions[0].api_version),
            Value::Null,
        );
        for pause in pauses() {
            if self.session(0).send(&list).await?.is_success() {
                return Ok(());
            }
            tokio::time::sleep(pause).await;
        }
        bail!("{} is not served", kind.id)
    }

    /// An object that never comes to rest is compared as it is.
    async fn await_rest(&self, path: &str) -> Result<()> {
        for pause in pauses() {
            if is_at_rest(&self.get(path).await?.body) {
                break;
            }
            tokio::time::sleep(pause).await;
        }
        Ok(())
    }

    /// Removes what [`Site::open`] made.
    pub(crate) async fn close(&self) -> Result<()> {
        self.remove(&self.furniture).await
    }

    pub(crate) fn session(&self, lane: usize) -> Session<'_> {
        let (run, count) = (&self.run, self.sessions.replace(self.sessions.get() + 1));
        // Of one length, so that none is the beginning of another.
        let [a, b, c, ..] = self.env.random_u64().to_le_bytes().map(|byte| 100 + byte % 150);
        let words = [
            ("$NAME", &*format!("d{run}a{count:06}")),
            ("$NAMESPACE", &*format!("differential-{run}-{lane:02}")),
            ("$GROUP", &*format!("g{run}.example.com")),
            ("$IP", &*Ipv4Addr::new(100, a, b, c).to_string()),
        ];
        Session {
            site: self,
            placeholders: Placeholders::new(&words, self.env.now()),
            created: BTreeSet::new(),
        }
    }

    /// The answer to the last of some steps, with a pause before each. They get a new lane, where nothing is left over.
    pub(crate) async fn play(&self, kind: &Kind, steps: &[Step], pause: Duration) -> Result<Answer> {
        let lane = self.lanes.replace(self.lanes.get() + 1);
        let made = self.make_namespace(lane).await?;
        let (mut session, mut answer) = (self.session(lane), Answer::default());
        for step in steps {
            tokio::time::sleep(pause).await;
            answer = session.step(kind, step).await?;
        }
        session.close().await?;
        self.remove(&made).await?;
        Ok(answer)
    }

    async fn get(&self, path: &str) -> Result<Answer> {
        self.server.ask(Verb::Get.http(), path, &Value::Null).await
    }

    /// Deletes objects, whatever holds them.
    async fn remove(&self, paths: &BTreeSet<String>) -> Result<()> {
        let at_once = json!({"gracePeriodSeconds": 0, "propagationPolicy": "Background"});
        for path in paths.iter().rev() {
            let left = self.server.ask(Verb::Delete.http(), path, &at_once).await?.body;
            if !items(&left["metadata"]["finalizers"]).is_empty() {
                let release = json!({"metadata": {"finalizers": null}});
                self.server.ask(Verb::MergePatch.http(), path, &release).await?;
            }
            if left["kind"] == "Namespace" {
                let bare = json!({"metadata": {"name": left["metadata"]["name"]}});
                self.server
                    .ask(Verb::Replace.http(), &format!("{path}/finalize"), &bare)
                    .await?;
            }
        }
        Ok(())
    }
}

/// One sequence on one server.
#[derive(Debug)]
pub(crate) struct Session<'a> {
    site: &'a Site,
    placeholders: Placeholders,
    created: BTreeSet<String>,
}

impl Session<'_> {
    /// The scrubbed answer to a step, once the server has come to rest.
    pub(crate) async fn step(&mut self, kind: &Kind, step: &Step) -> Result<Answer> {
        let answer = self.send(step).await?;
        if kind.is_controlled() && step.changes() && answer.is_success() {
            for path in &self.created {
                self.site.await_rest(path).await?;
            }
        }
        Ok(answer)
    }

    async fn send(&mut self, step: &Step) -> Result<Answer> {
        let path = self.placeholders.expand_text(&step.path);
        let mut body = self.placeholders.expand(&step.body)?;
        if step.verb == Verb::Edit {
            // A namespace's `finalize` cannot be read.
            let mut read = self.site.get(path.trim_end_matches("/finalize")).await?;
            if read.is_success() {
                merge_patch(&mut read.body, &body);
                body = read.body;
            }
        }
        let target = format!("{path}?{}", self.placeholders.expand_text(&step.query.join("&")));
        let mut answer = self.site.server.ask(step.verb.http(), &target, &body).await?;
        let metadata = &answer.body["metadata"];
        if answer.code == 201 && step.changes() && metadata["resourceVersion"].is_string() {
            let is_named = step.verb != Verb::Create;
            self.created.insert(if is_named {
                path.trim_end_matches("/status").to_owned()
            } else {
                format!("{path}/{}", text(&metadata["name"]))
            });
        }
        // An earlier sequence may have left an object that takes no update, and so keeps its finalizer.
        if let Some(listed) = answer.body.get_mut("items").and_then(Value::as_array_mut) {
            let of_another = format!("d{}a", self.site.run);
            listed.retain(|item| {
                !self
                    .placeholders
                    .scrub_text(text(&item["metadata"]["name"]))
                    .contains(&of_another)
            });
        }
        Ok(Answer {
            code: answer.code,
            body: self.placeholders.scrub(answer.body)?,
            warnings: answer
                .warnings
                .iter()
                .map(|warning| self.placeholders.scrub_text(warning))
                .collect(),
        })
    }

    /// Removes what the sequence made.
    pub(crate) async fn close(self) -> Result<()> {
        self.site.remove(&self.created).await
    }
}
