//! Dry-runs a template in member clusters, once for each content, Team, and newer minor version or other cluster.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use clock::{LruCache, MutexExt as _};
use deployer::dropped_field;
use extension::delegated::cache;
use fleet_api::annotations::{KUBECTL_LAST_APPLIED, SKIP_VALIDATING};
use fleet_api::clusters::is_ready;
use fleet_api::feed::Feed;
use fleet_api::resolver;
use fleet_api::teams::Bounds;
use k8s_client::{Client, FieldValidation, Patch};
use machinery::names::is_dns1123_label;
use machinery::{ApiError, ApiResource, builtin, meta};
use runtime::Chain;
use serde_json::Value;
use tokio::time::Instant;

use super::TIMEOUT;
use super::recipients::Recipients;
use crate::shadow::{Context, Shadow};

/// The time for all clusters together, which must be well below a request's.
const DEADLINE: Duration = Duration::from_secs(20);
/// How many clusters of one version, and how many other namespaces, are tried.
const ATTEMPTS: usize = 3;
/// How many clusters are asked that are not newer, and may differ in their feature gates.
const GATE_ATTEMPTS: usize = 16;
/// A refusal may end when a feature gate is enabled.
const REFUSAL_TTL: Duration = Duration::from_mins(10);
const CACHE_BYTES: usize = 4 << 20;
const MAX_MESSAGE_CHARS: usize = 2_000;

/// What the newer clusters say about a template. Of several verdicts, the greatest counts. Messages name the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    /// No newer cluster would get it, or it is a Secret.
    NotAsked,
    Refused(String),
    NoAnswer(String),
    /// This cluster accepts it, and is not newer.
    Tolerated(String),
    /// `older` counts the clusters that would get it too, and are not newer.
    Accepted {
        older: usize,
    },
}

pub(crate) struct Verdicts(Mutex<LruCache<cache::Key, (Instant, Verdict)>>);

impl Verdicts {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(LruCache::new(CACHE_BYTES)))
    }

    fn get(&self, key: &cache::Key) -> Option<Verdict> {
        let (since, verdict) = self.0.locked().get(key)?;
        (matches!(verdict, Verdict::Accepted { .. }) || since.elapsed() < REFUSAL_TTL).then_some(verdict)
    }

    fn put(&self, key: cache::Key, verdict: &Verdict) {
        let message = if let Verdict::Refused(message) = verdict {
            message.len()
        } else {
            0
        };
        let entry = (Instant::now(), verdict.clone());
        let bytes = size_of_val(&key) + size_of_val(&entry) + message;
        self.0.locked().insert(key, entry, bytes);
    }
}

impl Shadow {
    pub(in crate::shadow) async fn verdict(
        &self,
        ctx: &Context<'_>,
        template: &Value,
    ) -> Result<Verdict, ApiError> {
        let (feed, mut verdict) = (Feed::from_object(template), Verdict::NotAsked);
        // The version becomes a part of the URL.
        let version = meta::gvk(template).version;
        if feed.kind == "Secret" || is_dns1123_label(&version).is_err() {
            return Ok(verdict);
        }
        let resource = ApiResource {
            version: version.into(),
            ..ctx.resource().clone()
        };
        let (object, deadline) = (content(template), Instant::now() + DEADLINE);
        let (newer, older): (Vec<_>, _) = self
            .recipients(ctx, &feed)
            .await?
            .into_iter()
            .partition(|it| it.minor > builtin::KUBERNETES_MINOR);
        for recipients in newer {
            verdict = verdict.max(self.ask(recipients, &resource, &object, deadline).await);
            if matches!(verdict, Verdict::Accepted { .. }) {
                let older = older.iter().flat_map(|it| &it.clusters).map(|it| meta::uid(it));
                return Ok(Verdict::Accepted {
                    older: BTreeSet::from_iter(older).len(),
                });
            }
        }
        // Each is asked by itself, and their refusals add nothing to the hub's.
        let alone = older.iter().flat_map(|all| {
            all.clusters
                .iter()
                .filter(|it| is_ready(it))
                .map(|it| Recipients {
                    minor: all.minor,
                    team: all.team.clone(),
                    clusters: vec![it.clone()],
                })
        });
        let (resource, object) = (&resource, &object);
        let asked = Vec::from_iter(alone.take(GATE_ATTEMPTS).map(|it| async move {
            let name = meta::name(&it.clusters[0]).to_owned();
            matches!(
                self.ask(it, resource, object, deadline).await,
                Verdict::Accepted { .. }
            )
            .then_some(name)
        }));
        let tolerant = futures::future::join_all(asked)
            .await
            .into_iter()
            .flatten()
            .next();
        Ok(tolerant.map_or(verdict, Verdict::Tolerated))
    }

    async fn ask(
        &self,
        recipients: Recipients,
        resource: &ApiResource,
        object: &Value,
        deadline: Instant,
    ) -> Verdict {
        let Recipients {
            minor,
            team,
            mut clusters,
        } = recipients;
        let team_name = team.as_ref().map_or("", |it| &it.team);
        let only = clusters
            .first()
            .filter(|_| minor <= builtin::KUBERNETES_MINOR)
            .map_or("", |it| meta::uid(it));
        let key = cache::key(&[
            only.as_bytes(),
            object.to_string().as_bytes(),
            team_name.as_bytes(),
            &minor.to_be_bytes(),
        ]);
        if let Some(verdict) = self.verdicts.get(&key) {
            return verdict;
        }
        clusters.sort_by_key(|it| !is_ready(it));
        let mut verdict = Verdict::NotAsked;
        for cluster in clusters.iter().take(ATTEMPTS) {
            let client = self
                .members
                .client(cluster)
                .with_field_validation(FieldValidation::Strict);
            let run = dry_run(client, team.as_deref(), resource, object.clone());
            let message = |outcome: &str, cause: &str| {
                let cause = String::from_iter(
                    cause
                        .chars()
                        .filter(|it| !it.is_control())
                        .take(MAX_MESSAGE_CHARS),
                );
                format!(
                    "cluster {:?} (Kubernetes 1.{minor}) {outcome}: {cause}",
                    meta::name(cluster)
                )
            };
            let unanswered = |cause: &str| Verdict::NoAnswer(message("could not check it", cause));
            verdict = match tokio::time::timeout_at(deadline.min(Instant::now() + TIMEOUT), run).await {
                Ok(Ok(stored)) => match dropped_field(object, &stored) {
                    None => Verdict::Accepted { older: 0 },
                    Some(path) => Verdict::Refused(message(
                        &format!("would drop {path}"),
                        &format!(
                            "enable its feature gate, or annotate the template with {SKIP_VALIDATING}=true"
                        ),
                    )),
                },
                Ok(Err(error)) => match error.api().filter(|it| is_refusal(it)) {
                    Some(refusal) => Verdict::Refused(message("refuses it", &refusal.message)),
                    None => unanswered(&Chain(&error).to_string()),
                },
                Err(_) => unanswered("timed out"),
            };
            if !matches!(verdict, Verdict::NoAnswer(_)) {
                self.verdicts.put(key, &verdict);
                break;
            }
        }
        verdict
    }
}

/// Returns a template without the metadata that differs between two writes of the same file.
fn content(template: &Value) -> Value {
    let mut object = template.clone();
    meta::ensure_annotations(&mut object).remove(KUBECTL_LAST_APPLIED);
    meta::ensure_metadata(&mut object).remove("managedFields");
    resolver::strip_shown(&mut object);
    object
}

fn is_missing_namespace(error: &ApiError) -> bool {
    error.code == 404 && error.kind == "namespaces"
}

fn is_refusal(error: &ApiError) -> bool {
    matches!(error.code, 400 | 404 | 422) && !is_missing_namespace(error)
}

/// Dry-runs an object in its namespace or, if that does not exist yet, in another that the identity may write.
async fn dry_run(
    deployer: Client,
    team: Option<&Bounds>,
    resource: &ApiResource,
    mut object: Value,
) -> Result<Value, k8s_client::Error> {
    let (client, mut others) = match team {
        Some(it) => (
            deployer::team::client(&deployer, &it.team).await?,
            Vec::from_iter(it.namespaces.iter().map(String::as_str)),
        ),
        None => (deployer, vec!["default"]),
    };
    others.retain(|it| resource.namespaced && *it != meta::namespace(&object));
    let mut outcome = create(&client, resource, &object).await;
    for namespace in others.into_iter().take(ATTEMPTS) {
        // A Team's RoleBinding comes with its namespace.
        let is_missing = |it: &ApiError| is_missing_namespace(it) || team.is_some() && it.code == 403;
        if !outcome.as_ref().is_err_and(|it| it.api().is_some_and(is_missing)) {
            break;
        }
        meta::set_text(&mut object, "namespace", namespace);
        outcome = create(&client, resource, &object).await;
    }
    outcome
}

/// Returns what the cluster would store. A create decides, because unlike an update it does not depend on what runs now.
async fn create(client: &Client, resource: &ApiResource, object: &Value) -> Result<Value, k8s_client::Error> {
    let namespace = resource.namespaced.then_some(meta::namespace(object));
    let patch = Patch::Apply {
        manager: fleet_api::names::HUB.to_owned(),
        force: true,
    };
    let apply = client.dry_run_patch(resource, namespace, meta::name(object), patch, object);
    match client.dry_run_create(resource, namespace, object).await {
        // Storage is reached only after validation.
        Err(error) if error.is_already_exists() => Ok(apply.await.unwrap_or_else(|_| object.clone())),
        // A Service that is delivered already holds its own node ports and address.
        Err(error) if error.is_invalid() && resource.kind == "Service" => apply.await.or(Err(error)),
        created => created,
    }
}
