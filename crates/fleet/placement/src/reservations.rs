//! The capacity that placed replicas hold until their cluster reports them.
//!
//! A predictor counts only pods that exist. Until then a Subscription claims its share minus what the cluster reports,
//! for at most [`LIMIT`]. Claims follow from its status, so `explain` and a restarted scheduler see the same ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;

use crate::bind::Binding;
use crate::capacity::{Amounts, parse_amounts};
use crate::fleet::Fleet;
use crate::model::{ClusterKey, Inventory, InventoryFeed, Strategy, Subscription};
use crate::outage::saturating_add;

/// How long a reservation lasts if the cluster does not report the replicas.
pub const LIMIT: Duration = Duration::from_mins(5);

/// The resources of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Footprint {
    pub(crate) namespace: String,
    pub(crate) requests: Amounts,
    pub(crate) limits: Amounts,
}

impl Footprint {
    pub(crate) fn of(entry: &InventoryFeed) -> Self {
        let resources = &entry.requirements["resources"];
        Self {
            namespace: entry.feed.namespace.to_string(),
            requests: parse_amounts(&resources["requests"]),
            limits: parse_amounts(&resources["limits"]),
        }
    }

    /// Returns how many of these replicas at most lose their place to one `other`, whichever node that gets. A pod of 3
    /// CPUs displaces at most two of 2 CPUs, and any pod takes a slot.
    pub(crate) fn displaced_by(&self, other: &Self) -> u32 {
        let most = |own: &Amounts, other: &Amounts| {
            let ratio = |(name, amount): (&String, &i128)| Some((other.get(name)? + amount - 1) / amount);
            own.iter().filter(|it| *it.1 > 0).filter_map(ratio).max()
        };
        // Limits count only against a namespace's quotas.
        let limits = most(&self.limits, &other.limits).filter(|_| self.namespace == other.namespace);
        let most = most(&self.requests, &other.requests).max(limits).unwrap_or(1);
        u32::try_from(most.max(1)).unwrap_or(u32::MAX)
    }
}

/// Replicas that were placed in a cluster, and that it has not reported yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    pub workload: Arc<Workload>,
    pub replicas: u32,
}

/// A divided feed of a Subscription.
#[derive(Debug, PartialEq, Eq)]
pub struct Workload {
    /// As `NAMESPACE/NAME`.
    pub subscription: String,
    feed: String,
    footprint: Footprint,
}

/// The claims in each cluster.
pub type Reserved = BTreeMap<ClusterKey, Vec<Claim>>;

/// Returns how many replicas with this footprint the claims displace at most.
pub(crate) fn displaced(footprint: &Footprint, claims: &[Claim]) -> u32 {
    let each = claims.iter().map(|it| {
        footprint
            .displaced_by(&it.workload.footprint)
            .saturating_mul(it.replicas)
    });
    each.fold(0, u32::saturating_add)
}

#[derive(Debug, PartialEq, Eq)]
struct Reservation {
    until: Timestamp,
    claims: Vec<(ClusterKey, Claim)>,
}

/// The reservations of all Subscriptions.
#[derive(Debug, Default)]
pub struct Reservations {
    current: BTreeMap<String, Reservation>,
    /// Earlier states, with the version that replaced them. A prediction that began before may not count their pods.
    replaced: Vec<(u64, Reservation)>,
    version: u64,
}

impl Reservations {
    /// Reserves what a decision places, before it is written. Returns the time limit for the status, if anything is
    /// reserved.
    pub fn reserve(
        &mut self,
        (subscription, inventory): (&Subscription, &Inventory),
        binding: &Binding<'_>,
        fleet: &Fleet,
        now: Timestamp,
    ) -> Option<Timestamp> {
        let shares = |feed: &str| {
            let replicas = binding.replicas().get(feed).into_iter().flatten().copied();
            binding.clusters().iter().copied().zip(replicas).collect()
        };
        let (until, claims) = (
            saturating_add(now, LIMIT),
            claims(subscription, inventory, shares, fleet),
        );
        let is_reserved = !claims.is_empty();
        self.set(&name(subscription), Some(Reservation { until, claims }));
        is_reserved.then_some(until)
    }

    /// Updates a Subscription's reservation from its status.
    pub fn observe(
        &mut self,
        (subscription, inventory): (&Subscription, &Inventory),
        fleet: &Fleet,
        now: Timestamp,
    ) {
        let (name, bound) = (name(subscription), &subscription.bound);
        // Clusternet's CRD drops the field.
        let until = bound
            .reserved_until
            .max(self.current.get(&name).map(|it| it.until));
        let shares = |feed: &str| {
            let replicas = bound.replicas.get(feed).into_iter().flatten();
            let replicas = replicas.map(|it| u32::try_from(*it).unwrap_or(0));
            bound.clusters.iter().map(|it| &**it).zip(replicas).collect()
        };
        let is_dynamic = subscription.strategy == Strategy::DynamicDividing;
        let reservation = until
            .filter(|until| is_dynamic && now < *until)
            .map(|until| Reservation {
                until: until.min(saturating_add(now, LIMIT)),
                claims: claims(subscription, inventory, shares, fleet),
            });
        self.set(&name, reservation);
    }

    /// Ends the reservation of the Subscription `NAMESPACE/NAME`.
    pub fn release(&mut self, subscription: &str) {
        self.set(subscription, None);
    }

    fn set(&mut self, name: &str, reservation: Option<Reservation>) {
        let reservation = reservation.filter(|it| !it.claims.is_empty());
        if self.current.get(name) == reservation.as_ref() {
            return;
        }
        self.version += 1;
        self.replaced
            .extend(self.current.remove(name).map(|it| (self.version, it)));
        self.current.extend(reservation.map(|it| (name.to_owned(), it)));
    }

    /// Returns the version to pass to [`Self::since`] for predictions that begin now.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the claims that have held at any time since a version, each at its greatest.
    pub fn since(&self, version: u64, now: Timestamp) -> Reserved {
        let replaced = self.replaced.iter().filter(|it| it.0 > version).map(|it| &it.1);
        let mut greatest: BTreeMap<(&ClusterKey, &str, &str), &Claim> = BTreeMap::new();
        for (cluster, claim) in self
            .current
            .values()
            .chain(replaced)
            .filter(|it| now < it.until)
            .flat_map(|it| &it.claims)
        {
            let known = greatest
                .entry((cluster, &claim.workload.subscription, &claim.workload.feed))
                .or_insert(claim);
            if known.replicas < claim.replicas {
                *known = claim;
            }
        }
        let mut reserved = Reserved::new();
        for ((cluster, ..), claim) in greatest {
            reserved.entry(cluster.clone()).or_default().push(claim.clone());
        }
        reserved
    }

    /// Forgets the states that no prediction needs. `oldest` returns the version of the oldest that is running.
    pub fn compact(&mut self, oldest: impl FnOnce() -> Option<u64>) {
        if !self.replaced.is_empty() {
            let oldest = oldest().unwrap_or(self.version);
            self.replaced.retain(|it| it.0 > oldest);
        }
    }
}

fn name(subscription: &Subscription) -> String {
    format!("{}/{}", subscription.namespace, subscription.name)
}

fn claims<'a>(
    subscription: &Subscription,
    inventory: &Inventory,
    shares: impl Fn(&str) -> Vec<(&'a ClusterKey, u32)>,
    fleet: &Fleet,
) -> Vec<(ClusterKey, Claim)> {
    let of_feed = |entry: &InventoryFeed| {
        let feed = entry.feed.key();
        let lacking = subscription
            .reported
            .lacking(&feed, shares(&feed).into_iter(), fleet, |it| it.created);
        let workload = Arc::new(Workload {
            subscription: name(subscription),
            feed,
            footprint: Footprint::of(entry),
        });
        lacking.into_iter().map(move |(cluster, replicas)| {
            (
                cluster.clone(),
                Claim {
                    workload: Arc::clone(&workload),
                    replicas,
                },
            )
        })
    };
    inventory
        .feeds
        .iter()
        .filter(|it| it.desired.is_some())
        .flat_map(of_feed)
        .collect()
}
