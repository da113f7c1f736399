//! Parses the names of Subscriptions, and finds one by its name.

use std::fmt;
use std::str::FromStr;

use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::sources::{SOURCES, Source};
use machinery::{meta, names};
use serde_json::Value;

use crate::definitions::{self, Access};
use crate::resolve::ObjectRef;
use crate::{Error, Hub};

/// `NAME` or `NAMESPACE/NAME` of a Subscription. A bare name is in `default` unless [`Hub::qualify`] moves it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubscriptionName {
    pub namespace: String,
    pub name: String,
    pub is_bare: bool,
}

impl FromStr for SubscriptionName {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let (namespace, name) = text.split_once('/').unwrap_or(("default", text));
        names::is_dns1123_label(namespace)
            .map_err(|problem| Error::Usage(format!("namespace {namespace:?}: {problem}")))?;
        names::is_dns1123_subdomain(name)
            .map_err(|problem| Error::Usage(format!("name {name:?}: {problem}")))?;
        Ok(Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            is_bare: !text.contains('/'),
        })
    }
}

impl SubscriptionName {
    pub fn of(subscription: &Value) -> Self {
        Self {
            namespace: meta::namespace(subscription).to_owned(),
            name: meta::name(subscription).to_owned(),
            is_bare: false,
        }
    }

    pub fn object_ref(&self) -> ObjectRef {
        ObjectRef {
            resource: SUBSCRIPTIONS,
            namespace: Some(self.namespace.clone()),
            name: self.name.clone(),
        }
    }

    pub fn find<'a>(&self, all: &'a [Value]) -> Option<&'a Value> {
        all.iter()
            .find(|it| meta::namespace(it) == self.namespace && meta::name(it) == self.name)
    }
}

impl fmt::Display for SubscriptionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// Gets the Subscription that `NAME`, `NAMESPACE/NAME` or `subscription/NAME` names, or else that of the definition with this name.
pub async fn get(hub: &Hub, text: &str, access: Access) -> Result<Value, Error> {
    match get_exact(hub, text).await {
        Err(error) => get_exact(hub, &by_definition(hub, text, access).await?.ok_or(error)?).await,
        found => found,
    }
}

/// Returns `NAMESPACE/NAME` of the application that Flux or Argo CD knows by a name.
pub async fn by_definition(hub: &Hub, text: &str, access: Access) -> Result<Option<String>, Error> {
    let (namespace, name) = split_name(text)?;
    Ok(definitions::find(hub, namespace, name, access)
        .await?
        .map(|it| it.to_string()))
}

async fn get_exact(hub: &Hub, text: &str) -> Result<Value, Error> {
    let (explicit_namespace, name) = split_name(text)?;
    let namespace = hub.scope.namespace_for(&SUBSCRIPTIONS, explicit_namespace)?;
    let title = format!("Subscription {}/{name}", namespace.unwrap_or_default());
    let found = hub.client.get_opt(&SUBSCRIPTIONS, namespace, name).await;
    let found = found.map_err(Error::hub(format!("cannot get {title}")))?;
    if found.is_none() {
        explain_absence(hub, namespace, name).await?;
    }
    found.ok_or_else(|| {
        Error::Missing(format!(
            "{title} not found: `tombolo get subscriptions -A` lists them"
        ))
    })
}

/// Gets the root, or the application of a root, that has the name of a Subscription.
pub async fn of_root(hub: &Hub, namespace: Option<&str>, name: &str) -> Option<Value> {
    let found = hub.client.get(&SOURCES, namespace, name).await.ok();
    found.filter(|it| Source::view(it).is_root() || Source::view(it).root().is_some())
}

/// Fails if the name of a missing Subscription is that of a root, or of one of its applications.
pub async fn explain_absence(hub: &Hub, namespace: Option<&str>, name: &str) -> Result<(), Error> {
    let Some(source) = of_root(hub, namespace, name).await else {
        return Ok(());
    };
    let name = meta::namespaced_name(&source);
    Err(Error::Missing(match Source::view(&source).root() {
        None => format!(
            "Source {name} is a root: name one of its applications, which `tombolo status {name}` lists"
        ),
        Some(_) => format!("Source {name} has delivered nothing yet: `tombolo status {name}` says why"),
    }))
}

/// Parses `NAME`, `NAMESPACE/NAME` or `subscription/NAME` into a namespace, which may be empty, and a name.
pub fn split_name(text: &str) -> Result<(&str, &str), Error> {
    const TYPES: [&str; 6] = [
        "sub",
        "subs",
        "subscription",
        "subscriptions",
        "subscription.apps.clusternet.io",
        "subscriptions.apps.clusternet.io",
    ];
    let (namespace, name) = text.split_once('/').unwrap_or(("", text));
    if name.is_empty() || name.contains('/') {
        return Err(Error::Usage(format!(
            "invalid Subscription {text:?}: use NAME, NAMESPACE/NAME or subscription/NAME"
        )));
    }
    let is_type = TYPES.contains(&namespace.to_lowercase().as_str());
    Ok((if is_type { "" } else { namespace }, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_subscription_names() {
        for (text, expected) in [
            ("app", Some(("", "app"))),
            ("subs/app", Some(("", "app"))),
            ("Subscription/app", Some(("", "app"))),
            ("shop/app", Some(("shop", "app"))),
            ("a/b/c", None),
            ("subs/", None),
        ] {
            assert_eq!(split_name(text).ok(), expected, "{text}");
        }
    }
}
