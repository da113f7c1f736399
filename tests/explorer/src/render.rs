//! Renders a history's objects as manifests, charts and Sources, under names that no other history has.

mod roots;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};

use crate::history::{Defect, Foreign, State};
use crate::model::{App, Format, Item, KEEP, Key, Kind, Namespace, Place, Settings, Variant};

/// The annotation of the objects that the explorer creates in a member.
pub(crate) const FOREIGN: &str = "example.com/created-by";
/// The annotation of a pod template that an edit changes.
pub(crate) const VERSION: &str = "example.com/version";
/// With this annotation, a failed Job fails a Rollout at once.
pub(crate) const FAIL_FAST: &str = "apps.tombolo.io/fail-fast";
/// Stands for the repository's URL in its files.
pub(crate) const URL: &str = "REPOSITORY_URL";
/// The name of each StatefulSet's volume claim template.
const CLAIM_TEMPLATE: &str = "data";
/// The retention period of the histories that have one.
pub(crate) const RETENTION: Duration = Duration::from_secs(8);

#[derive(Clone, Debug)]
pub(crate) struct Renderer {
    /// The prefix of the history's names, without a hyphen or dot.
    pub(crate) id: String,
    pub(crate) settings: Settings,
    /// Whether pods are run by kwok, and not by a simulated member.
    pub(crate) is_real: bool,
}

impl Renderer {
    pub(crate) fn namespace(&self, namespace: Namespace) -> String {
        match namespace {
            Namespace::Existing => format!("{}-existing", self.id),
            Namespace::Delivered => format!("{}-delivered", self.id),
        }
    }

    /// Helm's arguments for going back by one revision.
    pub(crate) fn rollback(&self, release: Place) -> String {
        format!(
            "rollback {} -n {}",
            self.place(release),
            self.namespace(Namespace::Existing)
        )
    }

    /// The name of a release, or of the Source or definition with some manifests.
    pub(crate) fn place(&self, place: Place) -> String {
        format!("{}-{place}", self.id)
    }

    /// The name of an application's Source, Subscription and Rollout.
    pub(crate) fn app(&self, app: App) -> String {
        let name = self.place(Place::manifests(app));
        if self.settings.has_root() {
            format!("{}.{name}", self.root())
        } else {
            name
        }
    }

    pub(crate) fn root(&self) -> String {
        format!("{}-root", self.id)
    }

    /// The clusters' directory. With `directories`, it is the value of their label with the history's ID.
    pub(crate) fn directory(&self, state: &State) -> &'static str {
        match (self.settings.directories, state.is_relabeled) {
            (false, _) => "fleet",
            (true, false) => "blue",
            (true, true) => "green",
        }
    }

    pub(crate) fn name(&self, key: &Key) -> String {
        if key.kind == Kind::Namespace {
            self.namespace(key.namespace)
        } else if key.kind == Kind::Crd {
            format!("widgets.{}", group(Kind::Widget, &self.id))
        } else {
            key.name.clone()
        }
    }

    /// The URL path of the collection that has an object.
    pub(crate) fn collection(&self, key: &Key) -> String {
        let is_namespaced = !matches!(key.kind, Kind::Namespace | Kind::Crd);
        collection(
            key.kind,
            &self.id,
            is_namespaced.then(|| self.namespace(key.namespace)).as_deref(),
        )
    }

    pub(crate) fn path(&self, key: &Key) -> String {
        format!("{}/{}", self.collection(key), self.name(key))
    }

    /// The files of the repository, by path. JSON is YAML.
    pub(crate) fn files(&self, state: &State) -> BTreeMap<String, String> {
        let (mut files, top) = (BTreeMap::new(), self.directory(state));
        let mut add = |path: String, object: Value| {
            let file: &mut String = files.entry(path).or_default();
            file.push_str(&format!("---\n{object}\n"));
        };
        for place in state.items.iter().map(|it| it.place).collect::<BTreeSet<_>>() {
            let directory = format!("{top}/{}", Place::manifests(place.app));
            let manifests = format!("{directory}/objects.yaml");
            let mut objects = manifests.clone();
            if place.chart.is_some() {
                objects = format!("charts/{place}/templates/objects.yaml");
                let chart = json!({"apiVersion": "v2", "name": place.to_string(), "version": self.chart_version(state, place)});
                add(format!("charts/{place}/Chart.yaml"), chart);
                add(
                    manifests,
                    if self.settings.has_root() {
                        self.helm_release(place)
                    } else {
                        self.helm_chart(place)
                    },
                );
            } else {
                if self.settings.waves && !self.settings.has_root() {
                    add(manifests, self.rollout(place.app));
                }
                if self.settings.kustomize {
                    add(
                        format!("{directory}/kustomization.yaml"),
                        json!({"resources": ["objects.yaml"]}),
                    );
                }
            }
            for item in state.items.iter().filter(|it| it.place == place) {
                add(objects.clone(), self.object(item));
            }
        }
        for (path, object) in self.root_files(state) {
            add(path, object);
        }
        if let Some(Defect::Syntax(app) | Defect::Excluded(app)) = state.defect {
            let file = files.entry(format!("{top}/{}/objects.yaml", Place::manifests(app)));
            file.or_default().push_str("---\nkind: [\n");
        }
        files
    }

    /// The Source of an application, or else the root.
    pub(crate) fn source(&self, app: Option<App>, url: &str) -> Value {
        let retention = if self.settings.retention {
            format!("{}s", RETENTION.as_secs())
        } else {
            "0".to_owned()
        };
        let first = json!({"matchLabels": {"clusters.clusternet.io/cluster-name": "member-1"}});
        let top = if self.settings.directories {
            &format!("{{{{ .cluster.labels.{} }}}}", self.id)
        } else {
            "fleet"
        };
        let (name, path) = match app {
            Some(app) => (self.app(app), format!("{top}/{}", Place::manifests(app))),
            None => (self.root(), format!("{top}/definitions")),
        };
        let mut source = json!({
            "apiVersion": "apps.tombolo.io/v1alpha1", "kind": "Source",
            "metadata": {"name": name, "annotations": {"apps.tombolo.io/retain-data": retention}},
            "spec": {
                "url": url, "path": path, "interval": "1h",
                "clusterSelector": if self.settings.waves { json!({}) } else { first },
            },
        });
        self.make_root(&mut source["spec"]);
        source
    }

    fn rollout(&self, app: App) -> Value {
        let first = json!({"matchLabels": {"clusters.clusternet.io/cluster-name": "member-1"}});
        json!({
            "apiVersion": "apps.tombolo.io/v1alpha1", "kind": "Rollout",
            "metadata": {"name": self.app(app), "annotations": {FAIL_FAST: "true"}},
            "spec": {"subscription": self.app(app), "waves": [{"name": "first", "clusterSelector": first}]},
        })
    }

    fn helm_chart(&self, place: Place) -> Value {
        let mut chart = json!({
            "apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart",
            "metadata": {"name": self.place(place), "namespace": "default"},
            "spec": {
                "chart": format!("../../charts/{place}"), "targetNamespace": self.namespace(Namespace::Existing),
                "createNamespace": false, "atomic": self.settings.atomic, "upgradeAtomic": self.settings.atomic,
            },
        });
        if self.settings.release_options {
            let patch = json!({"metadata": {"annotations": {"example.com/patched": "true"}}});
            chart["spec"]["patches"] = json!([{"target": {}, "patch": patch.to_string(), "optional": true}]);
        }
        if self.settings.release_options && self.settings.atomic {
            chart["spec"]["wait"] = json!(true);
            for field in ["installRemediation", "upgradeRemediation"] {
                chart["spec"][field] = json!({"retries": -1});
            }
        }
        if self.settings.marked_chart == Some(place) {
            chart["metadata"]["annotations"][KEEP.0] = KEEP.1.into();
        }
        chart
    }

    /// Somebody else's object. The UID of its owner is left as `OWNER_UID`.
    pub(crate) fn foreign(&self, Foreign { item, owner }: &Foreign) -> Value {
        let mut object = self.object(&Item {
            place: Place::manifests(item.place.app),
            variant: Variant::Plain,
            ..item.clone()
        });
        let metadata = &mut object["metadata"];
        metadata["annotations"][FOREIGN] = "somebody".into();
        if let Some(owner) = owner {
            metadata["ownerReferences"] = json!([{
                "apiVersion": api_version(owner.kind, &self.id), "kind": owner.kind.names().1,
                "name": owner.name, "uid": "OWNER_UID",
            }]);
        }
        if item.place.chart.is_some() && !item.is_hook() {
            metadata["labels"] = json!({"app.kubernetes.io/managed-by": "Helm"});
            metadata["annotations"]["meta.helm.sh/release-name"] = self.place(item.place).into();
            metadata["annotations"]["meta.helm.sh/release-namespace"] =
                self.namespace(Namespace::Existing).into();
        }
        object
    }

    fn object(&self, item: &Item) -> Value {
        let Item {
            key, variant, mark, ..
        } = item;
        let mut object = self.body(item);
        object["apiVersion"] = api_version(key.kind, &self.id).into();
        object["kind"] = key.kind.names().1.into();
        let metadata = &mut object["metadata"];
        metadata["name"] = self.name(key).into();
        if !matches!(key.kind, Kind::Namespace | Kind::Crd) {
            metadata["namespace"] = self.namespace(key.namespace).into();
        }
        if let Some((annotation, value)) = mark {
            metadata["annotations"][annotation] = (*value).into();
        }
        if item.is_hook() {
            let is_last = key.kind == Kind::Job || *variant == Variant::FailingHook;
            let events = if is_last {
                "post-install,post-upgrade"
            } else {
                "pre-install,pre-upgrade"
            };
            metadata["annotations"]["helm.sh/hook"] = events.into();
        }
        if self.settings.recreate && key.kind == Kind::Claim {
            metadata["annotations"]["apps.tombolo.io/recreate"] = "true".into();
        }
        object
    }

    fn body(&self, item: &Item) -> Value {
        let (name, namespace) = (&item.key.name, self.namespace(item.key.namespace));
        let access = if item.is_edited {
            "ReadWriteMany"
        } else {
            "ReadWriteOnce"
        };
        let claim = json!({"accessModes": [access], "resources": {"requests": {"storage": "1Gi"}}});
        let labels = json!({"app": name});
        let mut template = json!({"metadata": {"labels": labels}, "spec": pod_spec(&item.uses)});
        if item.version > 0 {
            template["metadata"]["annotations"][VERSION] = item.version.to_string().into();
        }
        match item.key.kind {
            Kind::Namespace | Kind::ServiceAccount | Kind::Widget | Kind::ReplicaSet | Kind::Release => {
                json!({})
            }
            Kind::Crd => json!({"spec": {
                "group": group(Kind::Widget, &self.id), "scope": "Namespaced", "names": {"kind": "Widget", "plural": "widgets"},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}],
            }}),
            Kind::ConfigMap if item.variant == Variant::Failing => json!({"data": {"not a key": ""}}),
            Kind::ConfigMap => {
                json!({"immutable": self.settings.recreate, "data": {"edited": item.is_edited.to_string()}})
            }
            Kind::Secret if item.place.chart.is_some() => {
                let existing = format!("lookup `v1` `Secret` `{namespace}` `{name}`");
                json!({"data": {"password": format!("{{{{ dig `data` `password` (randAlphaNum 12 | b64enc) ({existing}) }}}}")}})
            }
            Kind::Secret => json!({"data": {"password": "c2VjcmV0"}}),
            Kind::RoleBinding => json!({
                "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"},
                "subjects": [{"kind": "ServiceAccount", "name": "default", "namespace": namespace}],
            }),
            Kind::Claim => json!({"spec": claim}),
            Kind::Pod => json!({"spec": template["spec"]}),
            Kind::Deployment => json!({"spec": {"selector": {"matchLabels": labels}, "template": template}}),
            Kind::StatefulSet => {
                let policy = if item.variant == Variant::DeletesClaims {
                    "Delete"
                } else {
                    "Retain"
                };
                json!({"spec": {
                    "serviceName": name, "selector": {"matchLabels": labels}, "template": template,
                    "persistentVolumeClaimRetentionPolicy": {"whenDeleted": policy},
                    "volumeClaimTemplates": [{"metadata": {"name": CLAIM_TEMPLATE}, "spec": claim}],
                }})
            }
            Kind::Job => {
                let fails = matches!(item.variant, Variant::Failing | Variant::FailingHook);
                template["spec"]["restartPolicy"] = "Never".into();
                template["metadata"]["annotations"] = json!({"members.tombolo.io/exit-after": "200ms", "members.tombolo.io/exit-code": u8::from(fails).to_string()});
                let mut job = json!({"spec": {"backoffLimit": 0, "template": template}});
                if item.variant == Variant::Failing && self.settings.waves {
                    // Only a Job that runs for each revision fails a Rollout before its deadline.
                    job["metadata"]["annotations"] = if self.settings.format == Format::ArgoCd {
                        json!({"argocd.argoproj.io/hook": "PostSync"})
                    } else {
                        json!({"apps.tombolo.io/run": "after"})
                    };
                }
                if fails && self.is_real {
                    // kwok completes every pod that it gets.
                    job["spec"]["template"]["spec"]["nodeSelector"] = json!({"example.com/node": "none"});
                    job["spec"]["activeDeadlineSeconds"] = 1.into();
                }
                job
            }
        }
    }
}

fn pod_spec(uses: &[Key]) -> Value {
    let volumes = uses.iter().filter_map(|key| {
        let (source, field) = [
            (Kind::Claim, ("persistentVolumeClaim", "claimName")),
            (Kind::ConfigMap, ("configMap", "name")),
            (Kind::Secret, ("secret", "secretName")),
        ]
        .into_iter()
        .find_map(|(kind, fields)| (kind == key.kind).then_some(fields))?;
        Some(json!({"name": key.name, source: {field: key.name}}))
    });
    let account = uses.iter().find(|it| it.kind == Kind::ServiceAccount);
    json!({
        "containers": [{"name": "main", "image": "example.com/main:1"}],
        "serviceAccountName": account.map_or("default", |it| &it.name),
        "terminationGracePeriodSeconds": 1,
        "volumes": volumes.collect::<Vec<_>>(),
    })
}

fn group(kind: Kind, id: &str) -> String {
    if kind == Kind::Widget {
        format!("{id}.example.com")
    } else {
        kind.names().0.to_owned()
    }
}

fn api_version(kind: Kind, id: &str) -> String {
    format!("{}/v1", group(kind, id))
        .trim_start_matches('/')
        .to_owned()
}

/// The URL path of a kind's objects, in one namespace or in all. Only the path of widgets depends on the history's `id`.
pub(crate) fn collection(kind: Kind, id: &str, namespace: Option<&str>) -> String {
    let version = api_version(kind, id);
    let root = if version == "v1" { "api" } else { "apis" };
    let scope = namespace
        .map(|it| format!("/namespaces/{it}"))
        .unwrap_or_default();
    format!("/{root}/{version}{scope}/{}", kind.names().2)
}
