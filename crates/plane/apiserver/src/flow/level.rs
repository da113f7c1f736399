//! One limited priority level: its [`Queues`] behind a lock, the tasks that wait in them, and what is counted.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use fairness::{Limits, Refusal, Ticket, Weight};
use machinery::ApiError;
use smol_str::SmolStr;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{lock, too_many};

/// A FlowSchema's name, and a user's or a namespace's.
type Flow = (SmolStr, SmolStr);
type Queues = fairness::Queues<Flow, oneshot::Sender<()>>;

/// See the module.
#[derive(Debug)]
pub(super) struct Level {
    queues: Mutex<Queues>,
    /// By reason.
    rejected: Mutex<BTreeMap<&'static str, u64>>,
}

/// A seat, or a place in a queue; free again when this is dropped.
pub(super) struct Seat {
    level: Arc<Level>,
    ticket: Option<Ticket<Flow>>,
}

impl Level {
    pub(super) fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            queues: Mutex::new(Queues::new(limits)),
            rejected: Mutex::default(),
        })
    }

    pub(super) fn set_limits(&self, limits: Limits) {
        self.change(|queues| queues.limits = limits);
    }

    /// Waits for a seat.
    pub(super) async fn seat(
        self: &Arc<Self>,
        flow: Flow,
        weight: Weight,
        until: Instant,
    ) -> Result<Seat, ApiError> {
        let mut turn = None;
        let arrived = lock(&self.queues).arrive(flow, weight, || {
            let (sender, receiver) = oneshot::channel();
            turn = Some(receiver);
            sender
        });
        let refuse = |reason, why| {
            self.reject(reason);
            too_many(why)
        };
        let ticket = arrived.map_err(|refusal| match refusal {
            Refusal::NoSeat => refuse(
                "concurrency-limit",
                "the priority level has no seat for this flow",
            ),
            Refusal::QueueFull => refuse("queue-full", "the queue of this flow is full"),
        })?;
        let seat = Seat {
            level: self.clone(),
            ticket: Some(ticket),
        };
        if let Some(turn) = turn
            && timeout_at(until, turn).await.is_err()
        {
            return Err(refuse("time-out", "the request has waited too long for a seat"));
        }
        Ok(seat)
    }

    /// Counts a request that is refused.
    pub(super) fn reject(&self, reason: &'static str) {
        *lock(&self.rejected).entry(reason).or_default() += 1;
    }

    fn change(&self, change: impl FnOnce(&mut Queues)) {
        let mut queues = lock(&self.queues);
        change(&mut queues);
        while let Some(waiter) = queues.seat_next() {
            // Who has just stopped waiting is about to drop its `Seat`.
            waiter.send(()).ok();
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            self.level.change(|queues| queues.leave(ticket));
        }
    }
}

/// Appends the metrics of levels, under Kubernetes' names.
pub(super) fn write_metrics(levels: &BTreeMap<String, Arc<Level>>, text: &mut String) {
    const PREFIX: &str = "apiserver_flowcontrol";
    let mut gauge = |metric: &str, read: fn(&Queues) -> u64| {
        text.push_str(&format!("# TYPE {PREFIX}_{metric} gauge\n"));
        for (name, level) in levels {
            let value = read(&lock(&level.queues));
            text.push_str(&format!("{PREFIX}_{metric}{{priority_level={name:?}}} {value}\n"));
        }
    };
    gauge("nominal_limit_seats", |queues| queues.limits.seats);
    gauge("current_executing_requests", Queues::running);
    gauge("current_inqueue_requests", Queues::waiting);
    text.push_str(&format!("# TYPE {PREFIX}_rejected_requests counter\n"));
    for (name, level) in levels {
        for (reason, count) in &*lock(&level.rejected) {
            text.push_str(&format!(
                "{PREFIX}_rejected_requests_total{{priority_level={name:?},reason={reason:?}}} {count}\n"
            ));
        }
    }
}
