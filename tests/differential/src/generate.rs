//! Which request comes next in a sequence: a function of the seed and of what the real server has answered.

use clock::SplitMix;
use machinery::patch::{merge_diff, merge_patch, strategic_diff};
use machinery::schema::Schema;
use machinery::{Gvk, builtin};
use serde_json::{Value, json};

use crate::kinds::{Kind, Version};
use crate::mutate::{self, Dice};
use crate::server::Answer;
use crate::session::{Step, Verb};
use crate::text;

/// So many requests make a sequence.
pub(crate) const LENGTH: usize = 10;

/// Fields by which an object would act on all users of the real server: changes of them are dry runs.
const FAR_REACHING: [(&str, &str); 5] = [
    ("admissionregistration.k8s.io", "apiGroups"),
    ("priorityclasses", "globalDefault"),
    ("flowschemas", "subjects"),
    ("clusterrolebindings", "subjects"),
    ("servicecidrs", "cidrs"),
];

const ODD_NAMES: [&str; 8] = [
    "",
    "$NAME.dot",
    "$NAME:colon",
    "$NAME-UPPER",
    "0$NAME",
    "$NAME%",
    "..",
    "$NAME-that-is-longer-than-the-63-characters-of-a-dns-label",
];

/// Makes the requests of one sequence.
#[derive(Debug)]
pub(crate) struct Generator<'a> {
    dice: Dice,
    kind: &'a Kind,
    version: &'a Version,
    /// Which sample most requests start from.
    favourite: usize,
    name: &'a str,
    /// The object as it was last seen.
    live: Option<Value>,
    /// Whether the last request may have changed the object without showing it.
    unseen: bool,
    notes: Vec<String>,
}

impl<'a> Generator<'a> {
    /// For a kind that has samples.
    pub(crate) fn new(kind: &'a Kind, seed: u64) -> Self {
        let mut dice = Dice(SplitMix::named(seed, &kind.id));
        let version = dice.pick(&kind.versions);
        let favourite = dice.below(version.samples.len());
        let name = version.samples[favourite]["metadata"]["name"]
            .as_str()
            .unwrap_or("$NAME");
        Self {
            dice,
            kind,
            version,
            favourite,
            name,
            live: None,
            unseen: false,
            notes: Vec::new(),
        }
    }

    /// Learns what became of a request.
    pub(crate) fn observe(&mut self, step: &Step, answer: &Answer) {
        let body = &answer.body;
        let is_it = body["kind"] == self.version.samples[0]["kind"] && body["metadata"]["name"] == self.name;
        if is_it && (step.changes() || step.verb == Verb::Get) {
            self.live = Some(body.clone());
        } else if answer.code == 404 {
            self.live = None;
        }
        self.unseen = step.changes() && answer.is_success() && (!is_it || step.verb == Verb::Delete);
    }

    pub(crate) fn step(&mut self) -> Step {
        if self.dice.percent(25) {
            self.version = self.dice.pick(&self.kind.versions);
        }
        let mut step = self.request();
        step.notes = std::mem::take(&mut self.notes);
        if matches!(step.verb, Verb::Get | Verb::Delete) {
            return step;
        }
        let touches = |field: &str| step.notes.iter().any(|note| note.contains(field));
        let reaches_far = FAR_REACHING
            .iter()
            .any(|(kind, field)| self.kind.is(kind) && touches(field));
        if step.changes() && (reaches_far || self.dice.percent(7)) {
            step.query.push("dryRun=All".into());
        }
        if step.verb == Verb::Apply || self.dice.percent(70) {
            step.query.push(format!(
                "fieldManager={}",
                self.dice.pick(&["a", "a", "b", "b", "kubectl"])
            ));
        }
        if step.verb == Verb::Apply && self.dice.percent(50) {
            step.query.push("force=true".into());
        }
        if self.dice.percent(12) {
            step.query.push(format!(
                "fieldValidation={}",
                self.dice.pick(&["Strict", "Strict", "Ignore"])
            ));
        }
        step
    }

    fn request(&mut self) -> Step {
        if !self.kind.verbs.contains(&"get") {
            return self.review();
        }
        if self.unseen {
            return Step::new(Verb::Get, self.path(""), Value::Null);
        }
        if self.live.is_none() && self.dice.percent(90) {
            return match self.dice.below(20) {
                0..13 => self.create(),
                13..19 => Step::new(Verb::Apply, self.path(""), self.object("")),
                _ => Step::new(Verb::Replace, self.path(""), self.object("")),
            };
        }
        match self.dice.below(100) {
            0..2 => Step::new(Verb::Get, self.path(""), Value::Null),
            2..6 => self.select(Verb::Get),
            6..8 => self.select(Verb::Delete),
            8..15 => self.delete(),
            15..22 => self.create(),
            22..48 if !self.version.subresources.is_empty() => self.subresource(),
            _ => self.change(""),
        }
    }

    fn collection(&self) -> String {
        self.kind.collection(&self.version.api_version)
    }

    fn path(&self, subresource: &str) -> String {
        format!("{}/{}/{subresource}", self.collection(), self.name)
            .trim_end_matches('/')
            .to_owned()
    }

    fn sample(&mut self) -> Value {
        let samples = &self.version.samples;
        let index = if self.dice.percent(80) {
            self.favourite % samples.len()
        } else {
            self.dice.below(samples.len())
        };
        self.notes.push(format!("sample {}", index + 1));
        let mut sample = samples[index].clone();
        sample["metadata"]["name"] = self.name.into();
        sample
    }

    /// A sample, perhaps changed.
    fn object(&mut self, subresource: &str) -> Value {
        let mut object = self.sample();
        if self.dice.percent(65) {
            self.vary(&mut object, subresource);
        }
        object
    }

    /// Changes an object, mostly where a subresource looks.
    fn vary(&mut self, object: &mut Value, subresource: &str) {
        for _ in 0..*self.dice.pick(&[1, 1, 1, 2]) {
            if self.dice.percent(20) {
                let patch = mutate::metadata_patch(&mut self.dice);
                self.notes.push(format!("metadata {patch}"));
                merge_patch(&mut object["metadata"], &patch);
                continue;
            }
            let anywhere = self.dice.percent(10);
            self.mutate(object, &self.version.schema, |pointer| {
                anywhere
                    || match subresource {
                        "status" | "approval" => pointer.starts_with("/status"),
                        "resize" => pointer.starts_with("/spec") && pointer.contains("/res"),
                        "ephemeralcontainers" => pointer.starts_with("/spec/ephemeral"),
                        _ => !pointer.starts_with("/status"),
                    }
            });
        }
    }

    fn mutate(&mut self, object: &mut Value, schema: &Schema, wanted: impl Fn(&str) -> bool) {
        let is_identity = |pointer: &str| {
            ["/apiVersion", "/kind", "/metadata"]
                .iter()
                .any(|field| pointer.starts_with(field))
        };
        let note = (0..5).find_map(|_| {
            let donor = self.dice.pick(&self.version.samples);
            mutate::mutate(&mut self.dice, object, (schema, donor), |pointer| {
                !is_identity(pointer) && wanted(pointer)
            })
        });
        self.notes.extend(note);
    }

    /// A create of what is answered and not stored.
    fn review(&mut self) -> Step {
        let mut object = self.dice.pick(&self.version.samples).clone();
        if self.dice.percent(80) {
            self.mutate(&mut object, &self.version.schema, |_| true);
        }
        self.notes.clear();
        Step::new(Verb::Create, self.collection(), object)
    }

    fn create(&mut self) -> Step {
        let mut step = Step::new(Verb::Create, self.collection(), self.object(""));
        if self.live.is_none() {
            return step;
        }
        let (metadata, is_stored) = match self.dice.below(5) {
            0 => return step,
            1 | 2 => (json!({"name": format!("{}-2", self.name)}), true),
            // Two stored ones would be listed in a random order.
            3 => (json!({"name": null, "generateName": "$NAME-"}), false),
            _ => (json!({"name": self.dice.pick(&ODD_NAMES)}), false),
        };
        self.notes.push(format!("metadata {metadata}"));
        merge_patch(&mut step.body["metadata"], &metadata);
        step.query.extend((!is_stored).then(|| "dryRun=All".into()));
        step
    }

    /// An update, a patch or an apply.
    fn change(&mut self, subresource: &str) -> Step {
        let (path, schema) = (self.path(subresource), &self.version.schema);
        let roll = if subresource == "finalize" {
            35 + self.dice.below(25)
        } else {
            self.dice.below(100)
        };
        let live = self
            .live
            .clone()
            .filter(|live| live["apiVersion"] == self.version.api_version);
        let Some(live) = live.filter(|_| roll >= 42) else {
            let mut object = self.object(subresource);
            if (35..60).contains(&roll) {
                return Step::new(Verb::Replace, path, object);
            }
            if self.dice.percent(60) {
                let identity = json!({"apiVersion": object["apiVersion"], "kind": object["kind"], "metadata": {"name": self.name}});
                mutate::thin(&mut self.dice, &mut object, Some(schema));
                merge_patch(&mut object, &identity);
                self.notes.push("thinned".into());
            }
            return Step::new(
                if roll < 4 {
                    Verb::StrategicPatch
                } else {
                    Verb::Apply
                },
                path,
                object,
            );
        };
        let wanted = self.successor(&live, subresource);
        let mut patch = merge_diff(&live, &wanted);
        match roll {
            ..62 => {
                if self.dice.percent(20) {
                    patch["metadata"]["resourceVersion"] = self.dice.one_of(json!(["$REVISION1", null]));
                }
                Step::new(Verb::Edit, path, patch)
            }
            62..75 => Step::new(Verb::MergePatch, path, patch),
            75..87 => {
                let mut operations = Vec::new();
                mutate::operations("", &live, &wanted, &mut operations);
                if self.dice.percent(15) {
                    operations.push(self.dice.one_of(json!([
                        {"op": "test", "path": "/metadata/labels/tier", "value": "a"},
                        {"op": "copy", "from": "/metadata/labels", "path": "/metadata/annotations"},
                        {"op": "remove", "path": "/metadata/finalizers/0"},
                    ])));
                }
                Step::new(Verb::JsonPatch, path, operations.into())
            }
            _ => Step::new(
                Verb::StrategicPatch,
                path,
                strategic_diff(&live, &wanted, &live, schema).unwrap_or(patch),
            ),
        }
    }

    /// What a client might make of the live object.
    fn successor(&mut self, live: &Value, subresource: &str) -> Value {
        let mut wanted = live.clone();
        let start = match subresource {
            "status" | "approval" if self.dice.percent(60) => json!({"status": self.sample()["status"]}),
            "ephemeralcontainers" => {
                json!({"spec": {"ephemeralContainers": [{"name": "debug", "image": "busybox"}]}})
            }
            "" if live["metadata"]["deletionTimestamp"].is_string() && self.dice.percent(40) => {
                json!({"metadata": {"finalizers": null}})
            }
            _ => json!({}),
        };
        merge_patch(&mut wanted, &start);
        if self.dice.percent(if wanted == *live { 95 } else { 60 }) {
            self.vary(&mut wanted, subresource);
        }
        wanted
    }

    fn subresource(&mut self) -> Step {
        let subresource = *self.dice.pick(&self.version.subresources);
        let mut body = match subresource {
            "scale" => {
                json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": {"replicas": self.dice.below(4)}})
            }
            "binding" => {
                json!({"apiVersion": "v1", "kind": "Binding", "target": {"kind": "Node", "name": "node"}})
            }
            "eviction" => {
                json!({"apiVersion": "policy/v1", "kind": "Eviction", "deleteOptions": self.delete_options()})
            }
            "token" => json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
                "spec": {"audiences": ["a"], "expirationSeconds": 600}}),
            _ => return self.change(subresource),
        };
        body["metadata"] = json!({"name": self.name});
        let schema = builtin::schema(&Gvk::new(text(&body["apiVersion"]), text(&body["kind"])));
        if let Some(schema) = schema.filter(|_| self.dice.percent(40)) {
            self.mutate(&mut body, schema, |pointer| !pointer.is_empty());
        }
        let of_scale = [
            Verb::Get,
            Verb::Replace,
            Verb::Edit,
            Verb::MergePatch,
            Verb::StrategicPatch,
            Verb::Apply,
            Verb::Apply,
        ];
        let verb = if subresource == "scale" {
            *self.dice.pick(&of_scale)
        } else {
            Verb::Create
        };
        Step::new(
            verb,
            self.path(subresource),
            if verb == Verb::Get { Value::Null } else { body },
        )
    }

    fn delete_options(&mut self) -> Value {
        self.dice.one_of(json!([
            null, null, null, {"dryRun": ["All"]}, {"gracePeriodSeconds": 0}, {"gracePeriodSeconds": 5},
            {"gracePeriodSeconds": -1}, {"propagationPolicy": "Foreground"}, {"propagationPolicy": "Orphan"},
            {"propagationPolicy": "Background"}, {"propagationPolicy": "other"}, {"orphanDependents": true},
            {"orphanDependents": false}, {"propagationPolicy": "Foreground", "dryRun": ["All"]},
            {"preconditions": {"uid": "$UID1"}}, {"preconditions": {"uid": "other"}},
            {"preconditions": {"resourceVersion": "$REVISION1"}},
        ]))
    }

    fn delete(&mut self) -> Step {
        Step::new(Verb::Delete, self.path(""), self.delete_options())
    }

    /// A list or a collective delete, of this sequence's objects alone.
    fn select(&mut self, verb: Verb) -> Step {
        let body = if verb == Verb::Delete {
            self.delete_options()
        } else {
            Value::Null
        };
        let mut step = Step::new(verb, self.collection(), body);
        // The real server writes events of its own.
        let is_alone = self.kind.namespaced && self.dice.percent(70) && !self.kind.is("events");
        let own = if is_alone {
            "!%3Ddefault".to_owned()
        } else {
            format!("%3D{}", self.name)
        };
        let more = [
            "",
            "",
            "",
            "",
            ",metadata.namespace%3D$NAMESPACE",
            ",status.phase!%3DRunning",
            ",type!%3Dx",
        ];
        step.query.push(format!(
            "fieldSelector=metadata.name{own}{}",
            self.dice.pick(&more)
        ));
        if self.dice.percent(50) {
            let selectors = [
                "tier",
                "!tier",
                "tier%3Da",
                "tier!%3Da",
                "tier+notin+(a,b)",
                "tier+in",
            ];
            step.query
                .push(format!("labelSelector={}", self.dice.pick(&selectors)));
        }
        step
    }
}
