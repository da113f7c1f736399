//! Reads each content of a template or HelmChart, where applications differ in it.

use application::applied;
use application::ownership::Contents;
use fleet_api::resolver::{self, Slot};
use fleet_client::Hub;
use machinery::json::items;
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use crate::Error;

/// The connections through which `get` reads one resource.
pub(super) struct Readers<'a> {
    resource: &'a ApiResource,
    contents: Contents,
    /// That of the command, and then one for each application that has copies.
    all: Vec<Hub>,
}

impl<'a> Readers<'a> {
    pub(super) async fn new(hub: &Hub, resource: &'a ApiResource) -> Result<Self, Error> {
        let contents = if applied::is_template(resource) {
            Contents::read(hub).await?
        } else if hub.application().is_some() {
            return Err(Error::Usage(format!(
                "--subscription selects templates and HelmCharts, not {}",
                resource.plural
            )));
        } else {
            Contents::default()
        };
        let owners = contents
            .owners(&resource.kind)
            .into_iter()
            .filter(|_| hub.application().is_none());
        let all = std::iter::once(hub.clone())
            .chain(owners.map(|it| hub.for_application(&it)))
            .collect();
        Ok(Self {
            resource,
            contents,
            all,
        })
    }

    pub(super) fn all(&self) -> &[Hub] {
        &self.all
    }

    /// Returns each connection that has a content of an object, with the name that is stored there.
    ///
    /// # Errors
    /// If the command's application does not deliver the object.
    pub(super) fn of_object(
        &self,
        namespace: Option<&str>,
        name: &str,
    ) -> Result<Vec<(&Hub, String)>, Error> {
        let users = self
            .contents
            .users(&self.resource.kind, namespace.unwrap_or_default(), name);
        let mut found = Vec::new();
        for (index, hub) in self.all.iter().enumerate() {
            let application = hub.application().map(ToString::to_string);
            let is_shown = match (
                &application,
                users.iter().find(|it| Some(&it.0) == application.as_ref()),
            ) {
                (None, _) => users.is_empty() || users.iter().any(|it| !it.1),
                (Some(subscription), None) if index == 0 => {
                    return Err(Error::Missing(format!(
                        "{} {name:?} is not a feed of subscription {subscription:?}",
                        self.resource.kind
                    )));
                }
                (Some(_), user) => index == 0 || user.is_some_and(|it| it.1),
            };
            let owner = application.filter(|it| users.contains(&(it.clone(), true)));
            found.extend(is_shown.then(|| {
                (
                    hub,
                    applied::stored_name(self.resource, namespace, name, owner.as_deref()),
                )
            }));
        }
        Ok(found)
    }

    /// Returns an object that `hub` has read, or the object of a table's row, if it is to be shown.
    pub(super) fn admit(&self, hub: &Hub, mut object: Value) -> Option<Value> {
        let slot = resolver::show(&mut object);
        let owner = slot.owner();
        let Some(application) = hub.application().map(ToString::to_string) else {
            return owner.is_none().then_some(object);
        };
        let is_own = self
            .users(&object)
            .contains(&(application.clone(), owner.is_some()))
            && owner.is_none_or(|it| it == application);
        (is_own && (owner.is_some() || self.all[0].application().is_some())).then_some(object)
    }

    fn users(&self, object: &Value) -> Vec<(String, bool)> {
        self.contents
            .users(&self.resource.kind, meta::namespace(object), meta::name(object))
    }

    /// Leaves in a table that `hub` has read the rows that are to be shown.
    pub(super) fn admit_rows(&self, hub: &Hub, mut table: Value) -> Value {
        if let Some(rows) = table["rows"].as_array_mut() {
            rows.retain_mut(|row| {
                if let Some(name) = resolver::shown_name(&row["object"]) {
                    row["cells"][0] = json!(name);
                }
                row["object"] = self
                    .admit(hub, row["object"].take())
                    .unwrap_or(Value::Bool(false));
                row["object"] != false
            });
        }
        table
    }

    /// If a table has several contents of an object, puts them together and adds the column of their Subscriptions.
    pub(super) fn name_applications(&self, table: &mut Value) {
        let has_copies = items(&table["rows"]).any(|it| Slot::of_shown(&it["object"]).is_private());
        if !has_copies || self.all.len() == 1 {
            return;
        }
        table["columnDefinitions"]
            .as_array_mut()
            .into_iter()
            .for_each(|it| it.push(json!({"name": "Subscription"})));
        let Some(rows) = table["rows"].as_array_mut() else {
            return;
        };
        rows.sort_by_cached_key(|it| {
            (
                meta::namespace(&it["object"]).to_owned(),
                meta::name(&it["object"]).to_owned(),
            )
        });
        for row in rows {
            let shared = || {
                Vec::from_iter(
                    self.users(&row["object"])
                        .into_iter()
                        .filter(|it| !it.1)
                        .map(|it| it.0),
                )
                .join(",")
            };
            let names = Slot::of_shown(&row["object"])
                .owner()
                .map_or_else(shared, str::to_owned);
            row["cells"]
                .as_array_mut()
                .into_iter()
                .for_each(|it| it.push(json!(Some(&names).filter(|it| !it.is_empty()))));
        }
    }
}
