//! `apply` and `create`.

use std::io::Write;

use api::feed::Feed;
use kubeio::{Client, Patch};
use machinery::meta;
use machinery::patch::merge_diff;
use serde_json::Value;

use crate::error::Failures;
use crate::history::Recorder;
use crate::output::Results;
use crate::resolve::{SHADOW, by_kind};
use crate::subscription::Subscribe;
use crate::three_way::{Merge, annotated};
use crate::wanted::{Wanted, wanted};
use crate::{Error, Format, Hub, Source, Trial};

/// Who keeps track of what was applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tracking {
    /// An annotation of the object, as with `kubectl apply`.
    Annotation,
    /// The hub (server-side apply).
    FieldManager {
        /// The name under which the fields are owned.
        manager: String,
        /// Take fields over from other managers.
        force: bool,
    },
}

/// What `apply` and `create` have in common.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WriteOptions {
    /// `--dry-run`.
    pub trial: Trial,
    /// Prints the resulting objects in this form, instead of a line for each.
    pub output: Option<Format>,
}

/// An object as a write left it, or would leave it, and the word for what happened.
pub(crate) struct Written {
    pub(crate) object: Value,
    pub(crate) verdict: &'static str,
}

/// Creates or updates the objects of the files, and then the Subscription that feeds them, if one is asked for.
///
/// # Errors
/// [`Error`] of the objects that fail; the others are applied, and the Subscription is left as it is.
pub async fn apply(
    hub: &Hub,
    sources: &[Source],
    tracking: &Tracking,
    subscribe: Option<&Subscribe>,
    options: &WriteOptions,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let all = wanted(hub, sources).await?;
    let history = if options.trial == Trial::No {
        let feeds: Vec<Feed> = all
            .iter()
            .flatten()
            .map(|it| Feed::of_object(&it.object))
            .collect();
        Recorder::start(hub, subscribe.map(|it| &it.name), &feeds).await
    } else {
        Recorder::default()
    };
    let mut report = Report::new(hub, options, out);
    let Some(subscribe) = subscribe else {
        report.write_all(all, Some(tracking)).await?;
        history.record(hub).await;
        return report.end();
    };
    let feeds = subscribe.feeds(all.iter().flatten())?;
    if all.iter().all(Result::is_ok) && options.trial == Trial::No {
        // A Subscription that would be refused is found before any template is stored.
        subscribe.write(hub, &feeds, Trial::Server).await?;
    }
    report.write_all(all, Some(tracking)).await?;
    let outcome = if report.failures.is_empty() {
        subscribe.write(hub, &feeds, options.trial).await
    } else {
        Err(Error::Failed(format!(
            "subscription {:?} was not created or updated, because some objects failed",
            subscribe.name.to_string()
        )))
    };
    history.record(hub).await;
    report.take(&subscribe.title(), outcome)?;
    report.end()
}

/// Creates objects that must not exist yet.
///
/// # Errors
/// [`Error`] of the objects that fail; the others are created.
pub async fn create(
    hub: &Hub,
    sources: &[Source],
    options: &WriteOptions,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let mut report = Report::new(hub, options, out);
    report.write_all(wanted(hub, sources).await?, None).await?;
    report.end()
}

/// Collects and prints what became of each object.
struct Report<'a> {
    hub: &'a Hub,
    options: &'a WriteOptions,
    out: &'a mut (dyn Write + Send),
    failures: Failures,
    results: Results<'a>,
}

impl<'a> Report<'a> {
    fn new(hub: &'a Hub, options: &'a WriteOptions, out: &'a mut (dyn Write + Send)) -> Self {
        Self {
            hub,
            options,
            out,
            failures: Failures::default(),
            results: Results::new(options.output.as_ref()),
        }
    }

    /// Applies the objects; without `tracking`, creates them.
    async fn write_all(
        &mut self,
        all: Vec<Result<Wanted, Error>>,
        tracking: Option<&Tracking>,
    ) -> Result<(), Error> {
        let (hub, trial) = (self.hub, self.options.trial);
        if let Some(subscription) = &hub.scoped_to {
            hub.warn(&format!(
                "the kubeconfig's subscription {subscription:?} applies to kubectl and Helm only: this command changes \
                 feeds only with --subscription"
            ));
        }
        let mut with_crds = None;
        for wanted in all {
            let mut wanted = match wanted {
                Ok(wanted) => wanted,
                Err(error) => {
                    self.failures.take(Err(error))?;
                    continue;
                }
            };
            if let Some(owner) = meta::controller(&wanted.object).filter(|_| wanted.resource.group == SHADOW)
            {
                let (title, kind, name) = (wanted.title(), owner.kind, owner.name);
                hub.warn(&format!(
                    "{title} is managed by {kind} {name:?}; deliver only the {kind}"
                ));
            }
            if wanted.crd_version.is_some() && trial == Trial::No {
                // The CRDs came first. Use the name that the hub gave the kind, which is the one that RBAC rules have.
                let discovery = match &with_crds {
                    Some(discovery) => discovery,
                    None => with_crds.insert(hub.discover().await?),
                };
                if let Ok(resource) = by_kind(discovery, &meta::gvk(&wanted.object)) {
                    wanted.resource = resource;
                }
            }
            let outcome = write(hub, &wanted, tracking, trial).await;
            self.take(&wanted.title(), outcome)?;
        }
        Ok(())
    }

    fn take(&mut self, title: &str, outcome: Result<Written, Error>) -> Result<(), Error> {
        let Written { object, verdict } = match outcome {
            Ok(written) => written,
            Err(error) => return self.failures.take(Err(error)),
        };
        if meta::is_deleting(&object) {
            self.hub.warn(&format!(
                "{title} is being deleted, and applying it does not cancel that: apply it again once it is gone"
            ));
        }
        let line = format!("{title} {verdict}{}", self.options.trial.suffix());
        self.results.add(self.out, &line, object)
    }

    fn end(self) -> Result<(), Error> {
        self.results.end(self.out)?;
        self.failures.end()
    }
}

async fn write(
    hub: &Hub,
    wanted: &Wanted,
    tracking: Option<&Tracking>,
    trial: Trial,
) -> Result<Written, Error> {
    let (object, verdict) = match tracking {
        None => {
            let trial = effective(hub, wanted, trial)?;
            let created = post(&hub.client, wanted, &wanted.object, trial).await;
            let failed = Error::hub(format!("cannot create {}", wanted.title()));
            (created.map_err(failed)?, "created")
        }
        Some(Tracking::Annotation) => {
            let live = wanted.live(hub).await?;
            return apply_client_side(hub, wanted, live.as_ref(), trial).await;
        }
        Some(Tracking::FieldManager { manager, force }) => {
            let apply = Patch::Apply {
                manager: manager.clone(),
                force: *force,
            };
            let object = match effective(hub, wanted, trial)? {
                Trial::Client => Ok(wanted.object.clone()),
                trial @ (Trial::No | Trial::Server) => {
                    patch(&hub.client, wanted, apply, &wanted.object, trial).await
                }
            };
            (object.map_err(not_applied(wanted))?, "serverside-applied")
        }
    };
    Ok(Written { object, verdict })
}

/// Applies one object over the `live` one, as `kubectl apply` does.
pub(crate) async fn apply_client_side(
    hub: &Hub,
    wanted: &Wanted,
    live: Option<&Value>,
    trial: Trial,
) -> Result<Written, Error> {
    let trial = effective(hub, wanted, trial)?;
    let Some(live) = live else {
        let created = post(&hub.client, wanted, &annotated(&wanted.object), trial).await;
        return Ok(Written {
            object: created.map_err(not_applied(wanted))?,
            verdict: "created",
        });
    };
    let merge = Merge::new(&wanted.object, live)
        .map_err(|error| Error::Missing(format!("cannot compute a patch for {}: {error}", wanted.title())))?;
    let object = if merge.is_empty() || trial == Trial::Client {
        merge.merged
    } else {
        send(&hub.client, wanted, live, &merge, trial)
            .await
            .map_err(not_applied(wanted))?
    };
    let same = content(&object) == content(live);
    Ok(Written {
        object,
        verdict: if same { "unchanged" } else { "configured" },
    })
}

/// An object without the fields that change as a side effect of a write, or beside it.
pub(crate) fn content(object: &Value) -> Value {
    let mut object = object.clone();
    let metadata = meta::ensure_metadata(&mut object);
    for field in ["generation", "managedFields", "resourceVersion"] {
        metadata.remove(field);
    }
    object.as_object_mut().expect("it has metadata").remove("status");
    object
}

/// The hub cannot try an object whose CRD is only tried in the same run, so that one is validated here instead.
fn effective(hub: &Hub, wanted: &Wanted, trial: Trial) -> Result<Trial, Error> {
    if trial == Trial::Server && wanted.crd_version.is_some() {
        wanted.validate_locally(hub)?;
        return Ok(Trial::Client);
    }
    Ok(trial)
}

fn not_applied(wanted: &Wanted) -> impl FnOnce(kubeio::Error) -> Error {
    Error::hub(format!("cannot apply {}", wanted.title()))
}

pub(crate) async fn post(
    client: &Client,
    wanted: &Wanted,
    object: &Value,
    trial: Trial,
) -> Result<Value, kubeio::Error> {
    let (resource, namespace) = (&wanted.resource, wanted.namespace.as_deref());
    match trial {
        Trial::No => client.create(resource, namespace, object).await,
        Trial::Server => client.try_create(resource, namespace, object).await,
        Trial::Client => Ok(object.clone()),
    }
}

pub(crate) async fn patch(
    client: &Client,
    wanted: &Wanted,
    patch_type: Patch,
    body: &Value,
    trial: Trial,
) -> Result<Value, kubeio::Error> {
    let (resource, namespace, name) = (&wanted.resource, wanted.namespace.as_deref(), wanted.name());
    match trial {
        Trial::No => {
            client
                .patch(resource, namespace, name, None, patch_type, body)
                .await
        }
        Trial::Client | Trial::Server => {
            client
                .try_patch(resource, namespace, name, patch_type, body)
                .await
        }
    }
}

/// Sends a merge. Clusternet's hub has no types for templates and refuses strategic patches: it gets a JSON merge patch.
async fn send(
    client: &Client,
    wanted: &Wanted,
    live: &Value,
    merge: &Merge,
    trial: Trial,
) -> Result<Value, kubeio::Error> {
    let sent = patch(client, wanted, merge.patch_type.clone(), &merge.patch, trial).await;
    match &sent {
        Err(kubeio::Error::Api(error))
            if merge.patch_type == Patch::Strategic && matches!(error.code, 400 | 415) =>
        {
            patch(
                client,
                wanted,
                Patch::Merge,
                &merge_diff(live, &merge.merged),
                trial,
            )
            .await
        }
        Ok(_) | Err(_) => sent,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use http_body_util::BodyExt as _;
    use machinery::ApiResource;
    use machinery::patch::merge_patch;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn a_hub_that_takes_no_strategic_patches_gets_another() {
        let deployment = |image: &str| {
            json!({
                "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "default"},
                "spec": {"template": {"spec": {"containers": [{"name": "web", "image": image}]}}},
            })
        };
        let wanted = |image: &str| Wanted {
            resource: ApiResource::namespaced("shadow", "v1alpha1", "deployments", "Deployment"),
            namespace: Some("default".into()),
            object: deployment(image),
            crd_version: None,
        };
        let mut live = annotated(&deployment("old"));
        live["spec"]["template"]["spec"]["containers"][0]["imagePullPolicy"] = json!("Always");
        let wanted = wanted("new");
        for (refusal, tried) in [(400, 2), (415, 2), (403, 1), (409, 1)] {
            let seen = Arc::new(Mutex::new(Vec::new()));
            let (requests, before) = (Arc::clone(&seen), live.clone());
            let client = Client::from_service(tower::service_fn(
                move |request: http::Request<http_body_util::Full<bytes::Bytes>>| {
                    let (requests, before) = (Arc::clone(&requests), before.clone());
                    async move {
                        let kind = request.headers()["content-type"].to_str().unwrap().to_owned();
                        let body = request.into_body().collect().await.unwrap().to_bytes();
                        let strategic = kind.starts_with("application/strategic-merge-patch");
                        requests.lock().unwrap().push(kind);
                        let mut after = before;
                        merge_patch(&mut after, &serde_json::from_slice(&body).unwrap());
                        let answer = http::Response::builder().header("content-type", "application/json");
                        Ok::<_, std::convert::Infallible>(if strategic {
                            let status = json!({"kind": "Status", "apiVersion": "v1", "code": refusal,
                                "message": "strategic merge patch format is not supported"});
                            answer.status(refusal).body(status.to_string()).unwrap()
                        } else {
                            answer.body(after.to_string()).unwrap()
                        })
                    }
                },
            ));
            let merge = Merge::new(&wanted.object, &live).unwrap();
            let sent = send(&client, &wanted, &live, &merge, Trial::No).await;
            assert_eq!(seen.lock().unwrap().len(), tried, "{refusal}");
            assert_eq!(sent.is_ok(), tried == 2, "{refusal}");
            if let Ok(stored) = sent {
                let container = &stored["spec"]["template"]["spec"]["containers"][0];
                let expected = json!({"name": "web", "image": "new", "imagePullPolicy": "Always"});
                assert_eq!(*container, expected, "what the hub filled in stays");
            }
        }
    }
}
