//! From what a person types to a resource of the hub: templates live in the shadow group, the fleet's own kinds
//! where they are.

use std::io::Write;

use kubeio::{Discovered, ListOptions};
use machinery::{ApiResource, Gvk, meta};
use serde_json::Value;

use crate::{Error, Hub};

/// The group that mirrors templates.
pub(crate) const SHADOW: &str = "shadow";

/// A type as typed, or one named object of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The type: plural, singular, kind or short name, optionally with `.GROUP`; or a category such as `all`.
    pub kind: String,
    /// The object's name.
    pub name: Option<String>,
}

impl Target {
    /// From `TYPE`, `TYPE NAME…` or `TYPE/NAME…`, where `TYPE` may be several with commas between.
    ///
    /// # Errors
    /// [`Error::Usage`] for other forms.
    pub fn parse(words: &[String]) -> Result<Vec<Self>, Error> {
        let Some((first, names)) = words.split_first() else {
            return Err(Error::Usage(
                "specify a resource type: TYPE, TYPE NAME or TYPE/NAME".into(),
            ));
        };
        if first.contains('/') {
            return words.iter().map(|word| Self::one(word)).collect();
        }
        let mut targets = Vec::new();
        for kind in first.split(',') {
            if kind.is_empty() {
                return Err(Error::Usage(format!(
                    "{first:?} contains an empty resource type; write TYPE,TYPE"
                )));
            }
            let target = |name: Option<&String>| Self {
                kind: kind.to_owned(),
                name: name.cloned(),
            };
            if names.is_empty() {
                targets.push(target(None));
            }
            for name in names {
                if name.is_empty() || name.contains('/') {
                    return Err(Error::Usage(format!("{name:?} is not a valid name for {kind}")));
                }
                targets.push(target(Some(name)));
            }
        }
        Ok(targets)
    }

    fn one(word: &str) -> Result<Self, Error> {
        match word.split_once('/') {
            Some((kind, name))
                if !kind.is_empty() && !kind.contains(',') && !name.is_empty() && !name.contains('/') =>
            {
                Ok(Self {
                    kind: kind.to_owned(),
                    name: Some(name.to_owned()),
                })
            }
            _ => Err(Error::Usage(format!("{word:?} is not TYPE/NAME"))),
        }
    }
}

/// Which objects of the types that were typed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Which {
    /// Those named.
    #[default]
    Named,
    /// Those with labels (`--selector`).
    Labelled(String),
    /// All (`--all`).
    All,
}

/// What a command is about.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    targets: Vec<Target>,
    which: Which,
}

impl Selection {
    /// Objects for a command that changes them. `doing` ends the question for what is missing.
    ///
    /// # Errors
    /// [`Error::Usage`] for objects that are neither named nor selected, or both.
    pub fn parse(words: &[String], which: Which, doing: &str) -> Result<Self, Error> {
        let targets = Target::parse(words)?;
        let named = targets.iter().find(|target| target.name.is_some());
        let nameless = targets.iter().find(|target| target.name.is_none());
        match (&which, named, nameless) {
            (Which::Named, _, Some(target)) => Err(Error::Usage(format!(
                "specify which {} to {doing}: by name, with --selector, or with --all",
                target.kind
            ))),
            (Which::Labelled(_) | Which::All, Some(target), _) => Err(Error::Usage(format!(
                "{} {:?}: a name cannot be combined with --selector or --all",
                target.kind,
                target.name.as_deref().unwrap_or_default()
            ))),
            _ => Ok(Self { targets, which }),
        }
    }
}

/// What a hub serves.
pub(crate) struct Served {
    /// Preferred groups and versions first.
    pub(crate) resources: Vec<Discovered>,
    /// The `APIResourceList` of the shadow group, which says whose templates each plural holds.
    pub(crate) shadow: Value,
}

impl Served {
    /// Takes the shadow group from its own list: an aggregator's copy in `resources` may be a minute old.
    pub(crate) fn new(mut resources: Vec<Discovered>, shadow: Value) -> Self {
        resources.retain(|found| found.resource.group != SHADOW);
        for entry in shadow["resources"].as_array().into_iter().flatten() {
            let text = |field: &str| entry[field].as_str().unwrap_or_default().to_owned();
            let texts = |field: &str| serde_json::from_value(entry[field].clone()).unwrap_or_default();
            if text("name").contains('/') {
                continue;
            }
            resources.push(Discovered {
                resource: ApiResource {
                    group: SHADOW.into(),
                    version: hub::shadow::VERSION.into(),
                    plural: text("name").into(),
                    kind: text("kind").into(),
                    namespaced: entry["namespaced"] == true,
                },
                verbs: texts("verbs"),
                short_names: texts("shortNames"),
                categories: texts("categories"),
                subresources: Vec::new(),
            });
        }
        Self { resources, shadow }
    }

    /// `KIND.GROUP/NAME`, as `--output name` prints it.
    pub(crate) fn name_of(&self, object: &Named) -> String {
        let (kind, group) = (
            object.resource.kind.to_lowercase(),
            self.group_of(&object.resource),
        );
        let dot = if group.is_empty() { "" } else { "." };
        format!("{kind}{dot}{group}/{}", object.name)
    }

    /// What the shadow group says of one of its resources.
    fn shadow_entry(&self, resource: &ApiResource) -> Option<&Value> {
        let mut listed = self.shadow["resources"].as_array()?.iter();
        listed.find(|it| resource.group == SHADOW && it["name"] == *resource.plural)
    }

    fn all(&self) -> impl Iterator<Item = &ApiResource> {
        self.resources.iter().map(|found| &found.resource)
    }

    /// The resources that commands address: the shadow group's and the fleet's own.
    fn candidates(&self) -> impl Iterator<Item = &ApiResource> {
        self.all().filter(|it| is_candidate(it))
    }

    /// The group of the objects in a resource. Where the shadow group names none, it is the preferred one.
    fn group_of<'a>(&'a self, resource: &'a ApiResource) -> &'a str {
        if resource.group != SHADOW {
            return &resource.group;
        }
        let named = self.shadow_entry(resource).and_then(|it| it["group"].as_str());
        named
            .filter(|group| !["", SHADOW].contains(group))
            .unwrap_or_else(|| {
                let original = self
                    .all()
                    .find(|it| !is_candidate(it) && it.plural == resource.plural);
                &original.unwrap_or(resource).group
            })
    }
}

/// The plural of a resource. The shadow group adds `.GROUP` to it where kinds of several groups share it.
fn bare_plural(resource: &ApiResource) -> &str {
    resource.plural.split('.').next().unwrap_or_default()
}

fn is_candidate(resource: &ApiResource) -> bool {
    resource.group == SHADOW || api::is_own_group(&resource.group)
}

/// A type that commands address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Type {
    /// How it is addressed.
    pub(crate) resource: ApiResource,
    /// How it is called where several are printed, such as `deployment.apps`.
    pub(crate) title: String,
}

/// The types that a word means: one by its name, or those of a category. It is looked up among everything that the hub
/// serves, because the shadow group names no short names (kubectl would warn of them) and no categories; what is found
/// there is then addressed as a template. A word without a group means the fleet's own kind before any other,
/// and then the kind that has the bare plural.
pub(crate) fn types(discovery: &Served, word: &str) -> Result<Vec<Type>, Error> {
    let (name, group) = word
        .split_once('.')
        .map_or((word, None), |(name, group)| (name, Some(group)));
    let name = name.to_lowercase();
    let fits = |candidate: &&Discovered| {
        let resource = &candidate.resource;
        let by_name = bare_plural(resource) == name
            || resource.kind.to_lowercase() == name
            || candidate.short_names.contains(&name);
        // As kubectl takes it: `deployments.apps` or `deployments.v1.apps`.
        let is_in = |version: &str, its_group: &str| {
            group
                .is_none_or(|group| group == its_group || group.split_once('.') == Some((version, its_group)))
        };
        let as_template = || {
            let version = discovery.shadow_entry(resource)?["version"]
                .as_str()
                .unwrap_or_default();
            Some(is_in(version, discovery.group_of(resource)))
        };
        by_name && (is_in(&resource.version, &resource.group) || as_template() == Some(true))
    };
    let found = || {
        discovery
            .resources
            .iter()
            .filter(fits)
            .map(|found| &found.resource)
    };
    let meant = found().filter_map(|found| addressed(discovery, found));
    if let Some(one) = meant.min_by_key(|it| (it.resource.group == SHADOW, it.resource.plural.contains('.')))
    {
        return Ok(vec![one]);
    }
    let mut members: Vec<Type> = Vec::new();
    let in_category = |found: &&Discovered| found.categories.iter().any(|category| category == word);
    for found in discovery.resources.iter().filter(in_category) {
        let member = addressed(discovery, &found.resource);
        members.extend(member.filter(|member| members.iter().all(|other| other.resource != member.resource)));
    }
    if members.is_empty() {
        return Err(unknown(discovery, word.to_owned(), found().next()));
    }
    Ok(members)
}

/// How a kind is addressed, if it is one that commands are about.
fn addressed(discovery: &Served, kind: &ApiResource) -> Option<Type> {
    let group = discovery.group_of(kind);
    let resource = discovery
        .candidates()
        .find(|it| bare_plural(it) == bare_plural(kind) && discovery.group_of(it) == group)?;
    // A template is called after what it is a template of.
    let dot = if group.is_empty() { "" } else { "." };
    Some(Type {
        resource: resource.clone(),
        title: format!("{}{dot}{group}", kind.kind.to_lowercase()),
    })
}

/// Why a word addresses nothing, though the hub may serve what is `meant`.
fn unknown(discovery: &Served, word: String, meant: Option<&ApiResource>) -> Error {
    let templates = || discovery.all().filter(|it| it.group == SHADOW);
    let holder = meant.and_then(|meant| templates().find(|it| it.plural == meant.plural));
    if let Some(holder) = holder {
        let group = discovery.group_of(holder);
        Error::PluralTaken {
            word,
            plural: holder.plural.to_string(),
            group: if group.is_empty() { "core" } else { group }.to_owned(),
        }
    } else if templates().next().is_some() {
        Error::UnknownType(word)
    } else {
        Error::NoTemplates
    }
}

/// The resource of an object's kind.
pub(crate) fn by_kind(discovery: &Served, kind: &Gvk) -> Result<ApiResource, Error> {
    let own = api::is_own_group(&kind.group);
    let is_it = |it: &&ApiResource| {
        it.kind == kind.kind && discovery.group_of(it) == kind.group && (!own || it.version == kind.version)
    };
    let found = discovery.candidates().find(is_it).cloned();
    found.ok_or_else(|| unknown(discovery, kind.to_string(), discovery.all().find(is_it)))
}

/// One object of the hub, by name.
pub(crate) struct Named {
    pub(crate) resource: ApiResource,
    pub(crate) namespace: Option<String>,
    pub(crate) name: String,
}

impl Named {
    /// The objects that are selected, in order: nothing is done for any of them if one makes no sense.
    /// That a selection found none is said.
    pub(crate) async fn find(
        hub: &Hub,
        discovery: &Served,
        selection: &Selection,
        out: &mut (dyn Write + Send),
    ) -> Result<Vec<Self>, Error> {
        let mut found = Vec::new();
        for target in &selection.targets {
            for Type { resource, .. } in types(discovery, &target.kind)? {
                match &target.name {
                    Some(name) => found.push(Self {
                        namespace: hub.scope.of(&resource, "")?.map(ToOwned::to_owned),
                        resource,
                        name: name.clone(),
                    }),
                    None => found.extend(Self::list(hub, resource, &selection.which).await?),
                }
            }
        }
        if found.is_empty() && !selection.targets.is_empty() {
            writeln!(out, "No resources found")?;
        }
        Ok(found)
    }

    async fn list(hub: &Hub, resource: ApiResource, which: &Which) -> Result<Vec<Self>, Error> {
        let selector = match which {
            Which::Labelled(selector) => selector.as_str(),
            Which::Named | Which::All => "",
        };
        let listed = hub
            .client
            .list_all(
                &resource,
                hub.scope.listed(&resource),
                &ListOptions::labels(selector),
            )
            .await
            .map_err(Error::hub(format!("cannot list {}", resource.plural)))?;
        let named = |object: &Value| Self {
            resource: resource.clone(),
            namespace: resource.namespaced.then(|| meta::namespace(object).to_owned()),
            name: meta::name(object).to_owned(),
        };
        Ok(listed.items.iter().map(named).collect())
    }

    /// `kind/name`, as messages call it.
    pub(crate) fn title(&self) -> String {
        format!("{}/{}", self.resource.kind.to_lowercase(), self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn discovered(resource: ApiResource, short: &str) -> Discovered {
        Discovered {
            resource,
            verbs: vec!["get".into()],
            short_names: vec![short.into()],
            categories: if short.is_empty() {
                Vec::new()
            } else {
                vec!["all".into()]
            },
            subresources: Vec::new(),
        }
    }

    fn discovery() -> Served {
        Served {
            resources: vec![
                discovered(ApiResource::namespaced("", "v1", "pods", "Pod"), "po"),
                discovered(ApiResource::namespaced("", "v1", "services", "Service"), "svc"),
                discovered(
                    ApiResource::namespaced("apps", "v1", "deployments", "Deployment"),
                    "deploy",
                ),
                discovered(
                    ApiResource::namespaced("apps", "v1beta1", "deployments", "Deployment"),
                    "deploy",
                ),
                discovered(
                    ApiResource::namespaced(SHADOW, "v1alpha1", "services", "Service"),
                    "",
                ),
                discovered(
                    ApiResource::namespaced(SHADOW, "v1alpha1", "deployments", "Deployment"),
                    "",
                ),
                Discovered {
                    categories: Vec::new(),
                    ..discovered(api::apps::SUBSCRIPTIONS, "subs")
                },
            ],
            shadow: Value::Null,
        }
    }

    #[test]
    fn finds_templates_in_the_shadow_group_and_own_kinds_where_they_are() {
        let found = |word: &str| types(&discovery(), word).expect(word);
        for word in ["deploy", "Deployment", "deployments", "deployments.apps"] {
            let found = found(word);
            assert_eq!((found.len(), found[0].title.as_str()), (1, "deployment.apps"));
            assert_eq!(found[0].resource.group, SHADOW);
        }
        assert_eq!(found("subs")[0].resource, api::apps::SUBSCRIPTIONS);
        assert_eq!(found("subs")[0].title, "subscription.apps.clusternet.io");
        let all = found("all");
        let titles: Vec<&str> = all.iter().map(|found| found.title.as_str()).collect();
        assert_eq!(
            titles,
            ["service", "deployment.apps"],
            "pods are no templates here"
        );
        for word in ["pods", "none"] {
            assert!(types(&discovery(), word).is_err(), "{word}");
        }
        let kind = Gvk::new("apps/v1", "Deployment");
        assert_eq!(by_kind(&discovery(), &kind).expect("known").group, SHADOW);
        let own = Gvk::new("apps.clusternet.io/v1alpha1", "Subscription");
        assert_eq!(
            by_kind(&discovery(), &own).expect("known"),
            api::apps::SUBSCRIPTIONS
        );
    }

    fn words(line: &str) -> Vec<String> {
        line.split(' ')
            .filter(|word| !word.is_empty())
            .map(ToOwned::to_owned)
            .collect()
    }

    #[test]
    fn reads_targets() {
        for (line, expected) in [
            ("deploy", "deploy"),
            ("deploy a b", "deploy/a deploy/b"),
            ("deploy/a svc/b", "deploy/a svc/b"),
            ("deploy,svc", "deploy svc"),
            ("deploy,svc a b", "deploy/a deploy/b svc/a svc/b"),
        ] {
            let found: Vec<String> = Target::parse(&words(line))
                .expect(line)
                .into_iter()
                .map(|Target { kind, name }| name.map_or(kind.clone(), |name| format!("{kind}/{name}")))
                .collect();
            assert_eq!(found.join(" "), expected);
        }
        for line in [
            "",
            "deploy/a b",
            "deploy/",
            "/a",
            "deploy/a/b",
            "deploy,",
            ",deploy",
            "deploy,,svc",
            "deploy,svc/a",
            "deploy a/b",
        ] {
            assert!(Target::parse(&words(line)).is_err(), "{line:?}");
        }
    }

    #[test]
    fn what_is_changed_is_named_or_selected_and_not_both() {
        let labelled = || Which::Labelled("a=b".into());
        for (line, which, fine) in [
            ("deploy a", Which::Named, true),
            ("deploy/a svc/b", Which::Named, true),
            ("deploy", Which::Named, false),
            ("deploy", Which::All, true),
            ("deploy,svc", labelled(), true),
            ("deploy a", Which::All, false),
            ("deploy/a", labelled(), false),
            ("", Which::All, false),
        ] {
            let parsed = Selection::parse(&words(line), which.clone(), "delete");
            assert_eq!(parsed.is_ok(), fine, "{line:?} {which:?}: {parsed:?}");
        }
    }

    #[test]
    fn kinds_that_share_a_plural_or_have_only_a_crd_template_are_told_apart() {
        let entry = |name: &str, group: &str, kind: &str| serde_json::json!({"name": name, "group": group, "version": "v1", "kind": kind, "namespaced": true});
        let shadow = serde_json::json!({"resources": [
            entry("gateways.a.io", "a.io", "Gateway"), entry("gateways", "b.io", "Gateway"),
            entry("gateways.c.io", "c.io", "Gateway"), entry("services", "", "Service"),
            entry("services.a.io", "a.io", "Service"), entry("subscriptions.a.io", "a.io", "Subscription"),
        ]});
        let mut parent = discovery().resources;
        parent.push(discovered(
            ApiResource::namespaced("a.io", "v1", "gateways", "Gateway"),
            "gw",
        ));
        let served = Served::new(parent, shadow);
        for (word, api_version, kind, expected) in [
            ("gateways", "b.io/v1", "Gateway", "gateways"),
            ("gateways.b.io", "b.io/v2", "Gateway", "gateways"),
            ("gateways.a.io", "a.io/v1", "Gateway", "gateways.a.io"),
            ("gw", "a.io/v1", "Gateway", "gateways.a.io"),
            ("gateway.v1.c.io", "c.io/v1", "Gateway", "gateways.c.io"),
            ("service", "v1", "Service", "services"),
            ("services.a.io", "a.io/v1", "Service", "services.a.io"),
            (
                "subscription",
                "apps.clusternet.io/v1alpha1",
                "Subscription",
                "subscriptions",
            ),
            (
                "subscription.a.io",
                "a.io/v1",
                "Subscription",
                "subscriptions.a.io",
            ),
        ] {
            assert_eq!(
                types(&served, word).expect(word)[0].resource.plural,
                expected,
                "{word}"
            );
            let found = by_kind(&served, &Gvk::new(api_version, kind)).expect(api_version);
            assert_eq!(found.plural, expected, "{api_version}");
        }
    }

    #[test]
    fn a_group_that_is_named_is_never_taken_for_another() {
        let mut served = discovery();
        for (group, plural, kind, short) in [
            ("a.io", "subscriptions", "Subscription", "subs"),
            ("a.io", "services", "Service", "ksvc"),
            ("a.io", "gateways", "Gateway", ""),
            ("b.io", "gateways", "Gateway", ""),
            ("c.io", "gates", "Gateway", ""),
            (SHADOW, "subscriptions", "Subscription", ""),
            (SHADOW, "gates", "Gateway", ""),
            (SHADOW, "gateways", "Gateway", ""),
        ] {
            let before_ours = served.resources.len() - 1;
            let resource = ApiResource::namespaced(group, "v1", plural, kind);
            served.resources.insert(before_ours, discovered(resource, short));
        }
        served.shadow = serde_json::json!({"resources": [{"name": "gateways", "group": "b.io"}]});
        let told = |found: Result<ApiResource, Error>| match found {
            Ok(it) => format!("{}.{}", it.plural, it.group),
            Err(Error::PluralTaken { group, .. }) => format!("taken by {group}"),
            Err(_) => "unknown".to_owned(),
        };
        let ours = "subscriptions.apps.clusternet.io";
        for (word, api_version, kind, expected) in [
            (
                "subscriptions.a.io",
                "a.io/v1",
                "Subscription",
                "subscriptions.shadow",
            ),
            ("subs", "apps.clusternet.io/v1alpha1", "Subscription", ours),
            ("services", "v1", "Service", "services.shadow"),
            ("services.a.io", "a.io/v1", "Service", "taken by core"),
            ("ksvc", "a.io/v2", "Service", "taken by core"),
            ("services.z.io", "z.io/v1", "Service", "unknown"),
            ("gateways.a.io", "a.io/v1", "Gateway", "taken by b.io"),
            ("gateways", "b.io/v1", "Gateway", "gateways.shadow"),
            ("gateways.v1.b.io", "b.io/v1", "Gateway", "gateways.shadow"),
            ("gateway.c.io", "c.io/v1", "Gateway", "gates.shadow"),
        ] {
            let typed = types(&served, word).map(|mut all| all.remove(0).resource);
            assert_eq!(told(typed), expected, "{word}");
            let kind = Gvk::new(api_version, kind);
            assert_eq!(told(by_kind(&served, &kind)), expected, "{kind}");
        }
        let all = types(&served, "all").expect("a category");
        assert!(all.iter().all(|it| it.resource.group == SHADOW), "{all:?}");
    }
}
