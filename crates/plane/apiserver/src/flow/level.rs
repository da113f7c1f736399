//! One limited priority level: its [`Queues`] behind a lock, their waiting tasks, and metrics.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use fairness::{Limits, Rejection, Ticket, Weight};
use machinery::ApiError;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use smol_str::SmolStr;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::too_many_requests;

/// A FlowSchema's name and the flow distinguisher: a user or a namespace.
type Flow = (SmolStr, SmolStr);
type Queues = fairness::Queues<Flow, oneshot::Sender<()>>;

#[derive(Debug)]
pub(super) struct PriorityLevel {
    queues: Mutex<Queues>,
    /// Rejection counts by reason.
    rejected: Mutex<BTreeMap<&'static str, u64>>,
}

/// A seat or a queue slot, released on drop.
pub(super) struct Seat {
    level: Arc<PriorityLevel>,
    ticket: Option<Ticket<Flow>>,
}

impl PriorityLevel {
    pub(super) fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            queues: Mutex::new(Queues::new(limits)),
            rejected: Mutex::default(),
        })
    }

    pub(super) fn set_limits(&self, limits: Limits) {
        self.update(|queues| queues.limits = limits);
    }

    /// Waits for a seat.
    pub(super) async fn acquire(
        self: &Arc<Self>,
        flow: Flow,
        weight: Weight,
        deadline: Instant,
    ) -> Result<Seat, ApiError> {
        let mut seat_granted = None;
        let admitted = self.queues.locked().admit(flow, weight, || {
            let (sender, receiver) = oneshot::channel();
            seat_granted = Some(receiver);
            sender
        });
        let reject = |reason, why| {
            self.count_rejection(reason);
            too_many_requests(why)
        };
        let ticket = admitted.map_err(|rejection| match rejection {
            Rejection::NoSeat => reject(
                "concurrency-limit",
                "the priority level has no seat for this flow",
            ),
            Rejection::QueueFull => reject("queue-full", "the queue of this flow is full"),
        })?;
        let seat = Seat {
            level: self.clone(),
            ticket: Some(ticket),
        };
        if let Some(seat_granted) = seat_granted
            && timeout_at(deadline, seat_granted).await.is_err()
        {
            return Err(reject("time-out", "the request has waited too long for a seat"));
        }
        Ok(seat)
    }

    pub(super) fn count_rejection(&self, reason: &'static str) {
        *self.rejected.locked().entry(reason).or_default() += 1;
    }

    fn update(&self, update: impl FnOnce(&mut Queues)) {
        let mut queues = self.queues.locked();
        update(&mut queues);
        while let Some(waiter) = queues.dispatch_next() {
            // The send fails if the waiter was just cancelled. That is harmless: the waiter then drops its `Seat`,
            // which releases it.
            waiter.send(()).ok();
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            self.level.update(|queues| queues.release(ticket));
        }
    }
}

/// Appends the metrics of levels, under Kubernetes' names.
pub(super) fn write_metrics(levels: &BTreeMap<String, Arc<PriorityLevel>>, text: &mut String) {
    let mut registry = Registry::with_prefix("apiserver_flowcontrol");
    let mut gauge = |metric: &str, help: &str, read: fn(&Queues) -> u64| {
        let family = Family::<[(&str, String); 1], Gauge<u64, AtomicU64>>::default();
        for (name, level) in levels {
            family
                .get_or_create(&[("priority_level", name.clone())])
                .set(read(&level.queues.locked()));
        }
        registry.register(metric, help, family);
    };
    gauge("nominal_limit_seats", "Seats of a priority level", |queues| {
        queues.limits.seats
    });
    gauge(
        "current_executing_requests",
        "Requests that are executing",
        Queues::running,
    );
    gauge(
        "current_inqueue_requests",
        "Requests that are queued",
        Queues::waiting,
    );
    let rejected = Family::<[(&str, String); 2], Counter>::default();
    for (name, level) in levels {
        for (reason, count) in &*level.rejected.locked() {
            rejected
                .get_or_create(&[("priority_level", name.clone()), ("reason", (*reason).to_owned())])
                .inc_by(*count);
        }
    }
    registry.register("rejected_requests", "Requests that were rejected", rejected);
    text.push_str(&kube_http::metrics::to_text(&registry));
}
