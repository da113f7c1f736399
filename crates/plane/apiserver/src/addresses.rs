//! Cluster IPs and node ports: each is given to one Service only.
//!
//! The stored Services are the truth. The [`Ledger`] is a superset of what they and the writes under way hold: nothing
//! is ever given back to it, so no failed or abandoned request has anything to undo. It is read anew before a Service
//! is refused for what seems taken, and when it has doubled.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use machinery::{ApiError, Reason};
use serde_json::Value;
use source::{Key, Object, ObjectSource, Resource};
use strategy::service::{Claim, Pool, Refusal, claims};
use tokio::sync::Mutex;

use crate::handlers::Call;
use crate::stored::{self, tree};
use crate::{error, handlers};

/// What the default ServiceCIDR and the server's own Service are called.
pub(crate) const KUBERNETES: &str = "kubernetes";
/// The network of the default ServiceCIDR, which counts even while that object is missing.
pub(crate) const DEFAULT_NETWORK: &str = "10.96.0.0/16";
pub(crate) const SERVICES: &str = "services";
pub(crate) const SERVICE_CIDRS: &str = "networking.k8s.io/servicecidrs";
pub(crate) const IP_ADDRESSES: &str = "networking.k8s.io/ipaddresses";
/// The label of the IPAddresses that mirror Services. Any other IPAddress reserves its address.
pub(crate) const MIRROR: (&str, &str) = ("ipaddress.kubernetes.io/managed-by", "ipallocator.k8s.io");
/// A ledger may grow to this size, however few Services there are.
const SMALL: usize = 1_024;

/// What a request was given, and nobody else gets while this lives. To be kept until the write has ended.
pub(crate) type Grant = Arc<BTreeSet<Claim>>;

/// Gives addresses and ports.
#[derive(Debug, Default)]
pub(crate) struct Addresses(Mutex<Ledger>);

#[derive(Debug, Default)]
struct Ledger {
    taken: BTreeSet<Claim>,
    /// At this size `taken` is read anew; 0 before it ever was.
    limit: usize,
    grants: Vec<Weak<BTreeSet<Claim>>>,
}

/// Completes a prepared Service with its families, address and ports. Other kinds, and an unchanged spec, need nothing.
///
/// # Errors
/// 422 for what it asks for and cannot have, 500 if nothing is left.
pub(crate) async fn allocate(
    call: &Call<'_>,
    object: &mut Value,
    old: Option<&Value>,
) -> Result<Option<Grant>, ApiError> {
    let (served, by_status) = (&call.served, call.info.subresource == "status");
    let is_complete =
        |old: &Value| by_status || old["spec"] == object["spec"] && old["spec"]["clusterIP"].is_string();
    if served.storage.as_str() != SERVICES || old.is_some_and(is_complete) {
        return Ok(None);
    }
    let before = &old.unwrap_or(&Value::Null)["spec"];
    match Box::pin(assign(call, &object["spec"], before))
        .await
        .map_err(error::of_source)?
    {
        // What a write to `status` creates is given nothing, unless it names something that no other may have.
        Ok(_) if by_status && claims(&object["spec"]).next().is_none() => Ok(None),
        Ok((spec, grant)) => {
            strategy::set_field(object, "spec", spec);
            Ok(Some(grant))
        }
        Err(Refusal::Failed(why)) => Err(ApiError::internal(why)),
        Err(Refusal::Repeated(port)) => Err(ApiError::new(
            Reason::Unknown,
            format!("duplicate nodePort: spec.ports has {port} twice for one protocol"),
        )),
        Err(Refusal::Invalid(causes)) => {
            let mut problems = strategy::Problems::default();
            problems.extend(causes);
            handlers::into_result(served, object, problems).map(|()| None)
        }
    }
}

async fn assign(
    call: &Call<'_>,
    spec: &Value,
    before: &Value,
) -> Result<Result<(Value, Grant), Refusal>, source::Error> {
    let (server, dry_run) = (call.server, call.options.dry_run);
    let source = server.source().as_ref();
    let networks = &networks(source).await?;
    let random = u32::try_from(server.env().random_u64() >> 32).unwrap_or_default();
    let attempt = |taken: &BTreeSet<Claim>| {
        let mut spec = spec.clone();
        let drawn = Pool {
            networks,
            taken,
            random,
            dry_run,
        }
        .assign(&mut spec, before)?;
        Ok((spec, Arc::new(drawn)))
    };
    // What needs nothing new, or is refused whatever is free, waits for nobody.
    let alone = attempt(&BTreeSet::new());
    if !alone.as_ref().is_ok_and(|(_, grant)| !grant.is_empty()) {
        return Ok(alone);
    }
    let mut ledger = server.addresses.0.lock().await;
    let mut outcome = attempt(&ledger.taken);
    let is_sure = match &outcome {
        Ok((_, grant)) => ledger.taken.len() < ledger.limit && !is_reserved(source, grant).await?,
        Err(_) => false,
    };
    if !is_sure {
        ledger.read(source).await?;
        outcome = attempt(&ledger.taken);
    }
    if !dry_run && let Ok((_, grant)) = &outcome {
        ledger.note(grant);
    }
    Ok(outcome)
}

impl Ledger {
    fn note(&mut self, grant: &Grant) {
        self.taken.extend(grant.iter());
        self.grants.retain(|grant| grant.strong_count() > 0);
        self.grants.push(Arc::downgrade(grant));
    }

    async fn read(&mut self, source: &dyn ObjectSource) -> Result<(), source::Error> {
        let mut taken = BTreeSet::new();
        // Grants first: one that has ended by now is in the list below, or came to nothing.
        for grant in self.grants.iter().filter_map(Weak::upgrade) {
            taken.extend(grant.iter().copied());
        }
        for service in all(source, SERVICES).await? {
            taken.extend(claims(&tree(&service)["spec"]));
        }
        let addresses = all(source, IP_ADDRESSES).await?;
        let reserved = addresses.iter().filter(|address| !is_mirror(address));
        taken.extend(reserved.filter_map(|address| Claim::address(&address.key.name)));
        self.limit = SMALL.max(2 * taken.len());
        self.taken = taken;
        Ok(())
    }
}

/// Whether an IPAddress only shows what a Service has.
pub(crate) fn is_mirror(address: &Object) -> bool {
    address.head.label(MIRROR.0) == Some(MIRROR.1)
}

async fn is_reserved(source: &dyn ObjectSource, grant: &Grant) -> Result<bool, source::Error> {
    // A grant has one address at most, and addresses sort first.
    let Some(Claim::Address(address)) = grant.first() else {
        return Ok(false);
    };
    let key = Key::new(&IP_ADDRESSES.into(), "", &address.to_string());
    Ok(source.get(&key).await?.is_some_and(|found| !is_mirror(&found)))
}

/// The networks of the ServiceCIDRs that are ready, the default one first.
async fn networks(source: &dyn ObjectSource) -> Result<Vec<String>, source::Error> {
    let mut ranges = all(source, SERVICE_CIDRS).await?;
    ranges.sort_by_key(|range| range.key.name != KUBERNETES);
    let mut networks = Vec::new();
    if ranges.first().is_none_or(|range| range.key.name != KUBERNETES) {
        networks.push(DEFAULT_NETWORK.to_owned());
    }
    for range in ranges
        .iter()
        .filter(|range| !range.head.deleting)
        .map(|range| tree(range))
    {
        let mut conditions = range["status"]["conditions"].as_array().into_iter().flatten();
        if conditions.all(|condition| condition["type"] != "Ready" || condition["status"] == "True") {
            let cidrs = range["spec"]["cidrs"].as_array().into_iter().flatten();
            networks.extend(cidrs.filter_map(Value::as_str).map(str::to_owned));
        }
    }
    Ok(networks)
}

async fn all(source: &dyn ObjectSource, resource: &str) -> Result<Vec<Arc<Object>>, source::Error> {
    Ok(stored::all(source, &Resource::from(resource)).await?.objects)
}
