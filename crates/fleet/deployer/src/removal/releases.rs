//! Carries out the decision about a Helm release, all but running Helm.

use api::annotations::ORIGIN;
use api::kubernetes::SECRETS;
use charts::marks;
use charts::stored::{self, Stored};
use kubeio::{Discovery, ListOptions};
use machinery::meta;
use serde_json::{Value, json};

use super::{Fate, Removal, served};
use crate::disposal::{self, Disposal, Origin};
use crate::outcome::Problem;
use crate::plan::{self, ObjectId};
use crate::release;

impl Removal<'_> {
    pub(super) async fn dispose_release(
        &self,
        id: &ObjectId,
        discovery: &Discovery,
    ) -> Result<Fate, Problem> {
        let Some(stored) = self.read(id).await? else {
            return Ok(Fate::Absent);
        };
        let live = release::object(&stored.secret);
        if !self.is_ours(&live) {
            return Ok(Fate::Absent);
        }
        let (patch, fate) = match self.decide(&live, &SECRETS, discovery).await? {
            Disposal::Defer => return Ok(Fate::Deferred),
            Disposal::Hold(subscription) => return Ok(Fate::Held(subscription)),
            Disposal::Wait(what) => return Ok(Fate::Waiting(what)),
            Disposal::HandOver(heir) => (disposal::hand_over(&heir), Fate::HandedOver(heir)),
            Disposal::Release(why) => {
                self.pin_for(id, &why).await?;
                (marks::unmark(), Fate::Released(why))
            }
            Disposal::Delete => return self.prepare_uninstall(id, &stored, discovery).await,
        };
        let patched = self.patch(&SECRETS, &stored.secret, patch, fate).await;
        patched.map_err(|error| Problem::from_error(id, "patch", &SECRETS, &error))
    }

    /// Helm deletes all that the stored manifest lists, so the objects that must stay are taken out of it.
    async fn prepare_uninstall(
        &self,
        id: &ObjectId,
        stored: &Stored,
        discovery: &Discovery,
    ) -> Result<Fate, Problem> {
        let objects = stored.objects();
        if !release::has_operands(&objects) {
            let needs = self.confirmed.clone().await.unwrap_or_default();
            let others = needs.going.iter().chain(self.ids);
            for other in others.filter(|it| release::is(it) && *it != id) {
                let theirs = self
                    .read(other)
                    .await?
                    .filter(|it| plan::owner(&it.secret).is_some());
                if theirs.is_some_and(|it| release::has_operands(&it.objects())) {
                    return Ok(Fate::Waiting(format!("{other} to be deleted")));
                }
            }
        }
        let mut spared = Vec::new();
        for object in &objects {
            let part = ObjectId::of(object);
            match self.decide_part(id, &part, discovery).await? {
                Disposal::Delete => {}
                Disposal::Wait(what) => return Ok(Fate::Waiting(what)),
                why
                @ (Disposal::Release(_) | Disposal::HandOver(_) | Disposal::Hold(_) | Disposal::Defer) => {
                    tracing::info!(release = %id.key, object = %part, ?why, "object kept");
                    spared.push(part);
                }
            }
        }
        if spared.is_empty() {
            return Ok(Fate::Uninstall);
        }
        let secret = stored.sparing(|it| spared.contains(&ObjectId::of(it)));
        let patch = json!({"data": secret.map_err(|error| unreadable(id, &error))?["data"]});
        let patched = self.patch(&SECRETS, &stored.secret, patch, Fate::Uninstall).await;
        patched.map_err(|error| Problem::from_error(id, "patch", &SECRETS, &error))
    }

    /// The decision about one object of a release that is to be uninstalled.
    async fn decide_part(
        &self,
        id: &ObjectId,
        part: &ObjectId,
        discovery: &Discovery,
    ) -> Result<Disposal, Problem> {
        let Some(resource) = served(discovery, &part.kind) else {
            return Ok(Disposal::Delete);
        };
        let namespace = part.key.namespace().filter(|_| resource.namespaced);
        let live = self.child.get_opt(resource, namespace, &part.key.name).await;
        let live: Option<Value> = live.map_err(|error| Problem::from_error(part, "get", resource, &error))?;
        let Some(mut live) = live else {
            return Ok(Disposal::Delete);
        };
        if release::of_part(&live).is_some_and(|it| it != *id) {
            return Ok(Disposal::Defer);
        }
        meta::set_annotation(&mut live, ORIGIN, Origin::Created.as_str());
        let mut needs = self.confirmed.clone().await.unwrap_or_default().as_ref().clone();
        // The release as a whole has its place in the order.
        needs.going.clear();
        let disposal = Removal::new(self.child, self.ids, &needs)
            .decide(&live, resource, discovery)
            .await?;
        if let Disposal::Release(why) = &disposal {
            self.pin_for(&ObjectId::of(&live), why).await?;
        }
        Ok(disposal)
    }

    /// The newest revision of a release that is installed.
    pub(crate) async fn read(&self, id: &ObjectId) -> Result<Option<Stored>, Problem> {
        let selector = ListOptions::labels(stored::selector(&release::target(id)));
        let secrets = match self.child.list_all(&SECRETS, id.key.namespace(), &selector).await {
            Ok(listed) => listed.items,
            // Helm could not have installed it either.
            Err(error) if error.is_forbidden() && !(self.was_applied)(id) => return Ok(None),
            Err(error) => return Err(Problem::from_error(id, "list", &SECRETS, &error)),
        };
        let newest = Stored::newest(secrets).map_err(|error| unreadable(id, &error))?;
        Ok(newest.filter(|it| it.info.status != "uninstalled"))
    }
}

fn unreadable(id: &ObjectId, error: &stored::Unreadable) -> Problem {
    let (id, message) = (id.clone(), error.to_string());
    Problem::Refused { id, message }
}
