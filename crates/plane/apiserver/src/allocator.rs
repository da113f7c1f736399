//! Allocates unique cluster IPs and node ports to Services.
//!
//! Stored Services are the source of truth. The [`AllocationCache`] contains every address and port that a stored
//! Service or an in-flight write holds, and may also contain some that have since been released.
//!
//! Entries are never removed one by one, so a failed or cancelled request has nothing to undo. Instead, the whole
//! cache is reloaded before a conflict is reported, and whenever it has doubled in size.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use builtin_kinds::service::{AllocationError, Claim, Pool, claims};
use machinery::{ApiError, Reason};
use serde_json::Value;
use storage_api::{Key, Object, ObjectSource, Resource};
use tokio::sync::Mutex;

use crate::handlers::ApiCall;
use crate::stored::{self, parse};
use crate::{error, handlers};

/// The name of the default ServiceCIDR and of the server's own Service.
pub(crate) const KUBERNETES: &str = "kubernetes";
/// The network of the default ServiceCIDR, which applies even while that object is missing.
pub(crate) const DEFAULT_SERVICE_CIDR: &str = "10.96.0.0/16";
pub(crate) const SERVICES: &str = "services";
pub(crate) const SERVICE_CIDRS: &str = "networking.k8s.io/servicecidrs";
pub(crate) const IP_ADDRESSES: &str = "networking.k8s.io/ipaddresses";
/// The label and label value that mark an IPAddress as the mirror of a Service's cluster IP. An IPAddress without them
/// reserves its address, so that no Service gets it.
pub(crate) const MANAGED_BY_LABEL: &str = "ipaddress.kubernetes.io/managed-by";
pub(crate) const MANAGED_BY_ALLOCATOR: &str = "ipallocator.k8s.io";
/// The cache may grow to this size, however few Services there are.
const MIN_RELOAD_SIZE: usize = 1_024;

/// The addresses and ports reserved for a request until this is dropped. Hold it until the write completes.
pub(crate) type Allocation = Arc<BTreeSet<Claim>>;

/// Allocates cluster IPs and node ports.
#[derive(Debug, Default)]
pub(crate) struct Allocator {
    cache: Mutex<AllocationCache>,
}

#[derive(Debug, Default)]
struct AllocationCache {
    taken: BTreeSet<Claim>,
    /// The size at which `taken` is reloaded; 0 before the first load.
    reload_size: usize,
    in_flight: Vec<Weak<BTreeSet<Claim>>>,
}

/// Assigns a prepared Service its IP families, cluster IP and node ports. Does nothing for other kinds, or if
/// the spec is unchanged.
///
/// # Errors
/// 422 if a requested address or port is unavailable, 500 if the range is exhausted.
pub(crate) async fn allocate(
    call: &ApiCall<'_>,
    object: &mut Value,
    old: Option<&Value>,
) -> Result<Option<Allocation>, ApiError> {
    let (served, is_status_write) = (&call.served, call.info.subresource == "status");
    let is_complete = |old: &Value| {
        is_status_write || old["spec"] == object["spec"] && old["spec"]["clusterIP"].is_string()
    };
    if served.storage.as_str() != SERVICES || old.is_some_and(is_complete) {
        return Ok(None);
    }
    let old_spec = &old.unwrap_or(&Value::Null)["spec"];
    match Box::pin(assign(call, &object["spec"], old_spec))
        .await
        .map_err(error::from_source)?
    {
        // A Service created through `status` gets no allocation, unless it requests a specific address or port.
        Ok(_) if is_status_write && claims(&object["spec"]).next().is_none() => Ok(None),
        Ok((spec, allocation)) => {
            builtin_kinds::set_field(object, "spec", spec);
            Ok(Some(allocation))
        }
        Err(AllocationError::Failed(why)) => Err(ApiError::internal(why)),
        Err(AllocationError::DuplicatePort(port)) => Err(ApiError::new(
            Reason::Unknown,
            format!("duplicate nodePort: spec.ports has {port} twice for one protocol"),
        )),
        Err(AllocationError::Invalid(causes)) => {
            let mut problems = builtin_kinds::Problems::default();
            problems.extend(causes);
            handlers::into_result(served, object, problems).map(|()| None)
        }
    }
}

async fn assign(
    call: &ApiCall<'_>,
    spec: &Value,
    old_spec: &Value,
) -> Result<Result<(Value, Allocation), AllocationError>, storage_api::Error> {
    let (server, dry_run) = (call.server, call.options.dry_run);
    let source = server.source().as_ref();
    let networks = &ready_networks(source).await?;
    let random = u32::try_from(server.env().random_u64() >> 32).unwrap_or_default();
    let try_assign = |taken: &BTreeSet<Claim>| {
        let mut spec = spec.clone();
        let candidates = Pool {
            networks,
            taken,
            random,
            dry_run,
        }
        .assign(&mut spec, old_spec)?;
        Ok((spec, Arc::new(candidates)))
    };
    // Skip the lock if the Service needs no new allocation, or is invalid regardless of what is free.
    let first_try = try_assign(&BTreeSet::new());
    if !first_try
        .as_ref()
        .is_ok_and(|(_, allocation)| !allocation.is_empty())
    {
        return Ok(first_try);
    }
    let mut cache = server.allocator.cache.lock().await;
    let mut outcome = try_assign(&cache.taken);
    let is_conclusive = match &outcome {
        Ok((_, allocation)) => {
            cache.taken.len() < cache.reload_size && !is_reserved_by_ip_address(source, allocation).await?
        }
        Err(_) => false,
    };
    if !is_conclusive {
        cache.reload(source).await?;
        outcome = try_assign(&cache.taken);
    }
    if !dry_run && let Ok((_, allocation)) = &outcome {
        cache.record(allocation);
    }
    Ok(outcome)
}

impl AllocationCache {
    fn record(&mut self, allocation: &Allocation) {
        self.taken.extend(allocation.iter());
        self.in_flight.retain(|allocation| allocation.strong_count() > 0);
        self.in_flight.push(Arc::downgrade(allocation));
    }

    async fn reload(&mut self, source: &dyn ObjectSource) -> Result<(), storage_api::Error> {
        let mut taken = BTreeSet::new();
        // Read the in-flight allocations before listing the Services, so that none is missed. A write that is no
        // longer in flight has either failed, or stored its Service in time for the list.
        for allocation in self.in_flight.iter().filter_map(Weak::upgrade) {
            taken.extend(allocation.iter().copied());
        }
        for service in list_all(source, SERVICES).await? {
            taken.extend(claims(&parse(&service)["spec"]));
        }
        let addresses = list_all(source, IP_ADDRESSES).await?;
        let reserved = addresses.iter().filter(|address| !mirrors_service(address));
        taken.extend(reserved.filter_map(|address| Claim::address(&address.key.name)));
        self.reload_size = MIN_RELOAD_SIZE.max(2 * taken.len());
        self.taken = taken;
        Ok(())
    }
}

/// Whether an IPAddress only mirrors a Service's cluster IP.
pub(crate) fn mirrors_service(address: &Object) -> bool {
    address.metadata.label(MANAGED_BY_LABEL) == Some(MANAGED_BY_ALLOCATOR)
}

async fn is_reserved_by_ip_address(
    source: &dyn ObjectSource,
    allocation: &Allocation,
) -> Result<bool, storage_api::Error> {
    // An allocation has one address at most, and addresses sort first.
    let Some(Claim::Address(address)) = allocation.first() else {
        return Ok(false);
    };
    let key = Key::new(&IP_ADDRESSES.into(), "", &address.to_string());
    Ok(source
        .get(&key)
        .await?
        .is_some_and(|found| !mirrors_service(&found)))
}

/// The networks of the ServiceCIDRs that are ready, the default one first.
async fn ready_networks(source: &dyn ObjectSource) -> Result<Vec<String>, storage_api::Error> {
    let mut service_cidrs = list_all(source, SERVICE_CIDRS).await?;
    service_cidrs.sort_by_key(|service_cidr| service_cidr.key.name != KUBERNETES);
    let mut networks = Vec::new();
    if service_cidrs
        .first()
        .is_none_or(|service_cidr| service_cidr.key.name != KUBERNETES)
    {
        networks.push(DEFAULT_SERVICE_CIDR.to_owned());
    }
    for service_cidr in service_cidrs
        .iter()
        .filter(|service_cidr| !service_cidr.metadata.deleting)
        .map(|service_cidr| parse(service_cidr))
    {
        let mut conditions = service_cidr["status"]["conditions"]
            .as_array()
            .into_iter()
            .flatten();
        if conditions.all(|condition| condition["type"] != "Ready" || condition["status"] == "True") {
            let cidrs = service_cidr["spec"]["cidrs"].as_array().into_iter().flatten();
            networks.extend(cidrs.filter_map(Value::as_str).map(str::to_owned));
        }
    }
    Ok(networks)
}

async fn list_all(source: &dyn ObjectSource, resource: &str) -> Result<Vec<Arc<Object>>, storage_api::Error> {
    Ok(stored::list_all(source, &Resource::from(resource)).await?.objects)
}
