//! The seats of one priority level, with a queue for each waiting flow.
//!
//! Two rules make it fair without knowing how long a request will take:
//!
//! - A flow gets another seat or queue slot only while it holds fewer than are free (dynamic thresholds; Choudhury and
//!   Hahne, 1998), so it never holds more than half, however slow its requests are.
//! - A seat goes to the waiting flow with the least load; ties take turns.

use std::collections::BTreeMap;

use crate::level::Limits;

/// A flow gets no more seats once the weights of its running requests add up to this. The value allows enough
/// concurrent writes to share an fsync.
const MAX_FLOW_LOAD: u64 = 64;

/// How much a request counts against its flow. It takes one seat either way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Weight {
    /// A request for one small object.
    Light = 1,
    /// A request for many objects, or with a large body.
    Heavy = 16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// No seat is available for the flow, and the level does not queue.
    NoSeat,
    /// No queue slot is available for the flow.
    QueueFull,
}

/// Identifies a running or queued request until it is passed to [`Queues::release`].
#[derive(Debug)]
pub struct Ticket<F> {
    flow: F,
    sequence: u64,
    weight: Weight,
}

/// One level's requests, grouped by flow `F`. Each queued request has a waiter `W`. An idle flow takes no memory.
#[derive(Debug)]
pub struct Queues<F, W> {
    /// Lowering the limits evicts no running or queued request.
    pub limits: Limits,
    flows: BTreeMap<F, Flow<W>>,
    /// The flows with queued requests, ordered by [`Flow::dispatch_order`].
    waiting_flows: BTreeMap<(u64, u64), F>,
    running: u64,
    waiting: u64,
    /// The last sequence number given to a request or to a flow's turn.
    last_sequence: u64,
}

#[derive(Debug)]
struct Flow<W> {
    /// The weight of its running requests.
    load: u64,
    /// The sequence number at which the flow arrived or was last dequeued, for round-robin order.
    last_turn: u64,
    /// The queued requests by sequence number.
    queue: BTreeMap<u64, (Weight, W)>,
}

impl<W> Flow<W> {
    fn dispatch_order(&self) -> (u64, u64) {
        (self.load, self.last_turn)
    }
}

impl<F: Ord + Clone, W> Queues<F, W> {
    /// Creates empty queues.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            flows: BTreeMap::new(),
            waiting_flows: BTreeMap::new(),
            running: 0,
            waiting: 0,
            last_sequence: 0,
        }
    }

    /// How many requests have a seat.
    pub fn running(&self) -> u64 {
        self.running
    }

    /// How many requests are queued.
    pub fn waiting(&self) -> u64 {
        self.waiting
    }

    /// Admits a request. If a seat is available for its flow, the request gets it at once. Otherwise the request is
    /// queued with the value that `waiter` returns, and [`Queues::dispatch_next`] returns that value when the request
    /// gets its seat.
    ///
    /// # Errors
    /// [`Rejection`]; a rejected request leaves no state.
    pub fn admit(
        &mut self,
        flow: F,
        weight: Weight,
        waiter: impl FnOnce() -> W,
    ) -> Result<Ticket<F>, Rejection> {
        let (load, queued) = self
            .flows
            .get(&flow)
            .map_or((0, 0), |state| (state.load, state.queue.len() as u64));
        let free_slots = self.limits.max_queued.saturating_sub(self.waiting);
        self.last_sequence += 1;
        let sequence = self.last_sequence;
        if queued == 0 && self.has_seat_for(load) {
            self.running += 1;
            self.update_flow(&flow, |state| state.load += weight as u64);
        } else if queued < free_slots.min(self.limits.max_queued_per_flow) {
            self.waiting += 1;
            self.update_flow(&flow, |state| state.queue.insert(sequence, (weight, waiter())));
        } else if self.limits.max_queued == 0 {
            return Err(Rejection::NoSeat);
        } else {
            return Err(Rejection::QueueFull);
        }
        Ok(Ticket {
            flow,
            sequence,
            weight,
        })
    }

    /// Removes a running or queued request.
    pub fn release(&mut self, ticket: Ticket<F>) {
        let was_queued = self.update_flow(&ticket.flow, |state| {
            let was_queued = state.queue.remove(&ticket.sequence).is_some();
            if !was_queued {
                state.load -= ticket.weight as u64;
            }
            was_queued
        });
        if was_queued {
            self.waiting -= 1;
        } else {
            self.running -= 1;
        }
    }

    /// Gives a seat to the next queued request and returns its waiter, or `None` if no request can run. Call this
    /// until it returns `None` after every [`Queues::release`] and after changing the limits.
    pub fn dispatch_next(&mut self) -> Option<W> {
        let ((load, _), flow) = self.waiting_flows.first_key_value()?;
        let flow = self.has_seat_for(*load).then(|| flow.clone())?;
        self.last_sequence += 1;
        self.waiting -= 1;
        self.running += 1;
        let last_turn = self.last_sequence;
        self.update_flow(&flow, |state| {
            let (_, (weight, waiter)) = state.queue.pop_first()?;
            state.load += weight as u64;
            state.last_turn = last_turn;
            Some(waiter)
        })
    }

    fn has_seat_for(&self, load: u64) -> bool {
        load < self.limits.seats.saturating_sub(self.running).min(MAX_FLOW_LOAD)
    }

    /// Updates a flow and its position in the dispatch order.
    fn update_flow<T>(&mut self, name: &F, change: impl FnOnce(&mut Flow<W>) -> T) -> T {
        let flow = self.flows.entry(name.clone()).or_insert_with(|| Flow {
            load: 0,
            last_turn: self.last_sequence,
            queue: BTreeMap::new(),
        });
        self.waiting_flows.remove(&flow.dispatch_order());
        let outcome = change(flow);
        if !flow.queue.is_empty() {
            self.waiting_flows.insert(flow.dispatch_order(), name.clone());
        } else if flow.load == 0 {
            self.flows.remove(name);
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Runs a script: a letter is a request of that flow (a capital one is heavy), `-` finishes the oldest. The output
    /// has the letter of each request that is seated, `.` for each that has to wait, and `!` for each that is refused.
    fn run_script(seats: u64, max_queued: u64, script: &str) -> String {
        let mut queues = Queues::new(Limits {
            seats,
            max_queued,
            max_queued_per_flow: 3,
        });
        let (mut tickets, mut outcomes) = (Vec::new(), String::new());
        for letter in script.chars() {
            if letter == '-' {
                queues.release(tickets.remove(0));
                outcomes.extend(std::iter::from_fn(|| queues.dispatch_next()));
                continue;
            }
            let weight = if letter.is_uppercase() {
                Weight::Heavy
            } else {
                Weight::Light
            };
            let mut outcome = letter;
            match queues.admit(letter.to_ascii_lowercase(), weight, || {
                std::mem::replace(&mut outcome, '.')
            }) {
                Ok(ticket) => tickets.push(ticket),
                Err(_) => outcome = '!',
            }
            outcomes.push(outcome);
        }
        outcomes
    }

    #[test]
    fn no_flow_starves_another() {
        for (seats, max_queued, script, expected, why) in [
            (
                4,
                99,
                "aaaaaabc",
                "aa...!bc",
                "a flow gets at most half of the seats, and its queue is bounded",
            ),
            (4, 0, "aaab", "aa!b", "a level without queues rejects requests"),
            (
                1,
                4,
                "aaaabcd",
                "a..!..!",
                "a flow gets at most half of the queue slots",
            ),
            (
                500,
                99,
                "AAAAAaB-",
                "AAAA..BA",
                "a flow runs only a few heavy requests, and stays in order",
            ),
            (1, 99, "aaaab--", "a....ab", "flows take turns"),
            (
                4,
                99,
                "baacad-",
                "baac..d",
                "the flow with the least load goes first",
            ),
        ] {
            assert_eq!(run_script(seats, max_queued, script), expected, "{why}");
        }
    }

    proptest! {
        #[test]
        fn respects_limits_and_leaves_no_idle_seats_or_state(
            seats in 1..40_u64,
            steps in prop::collection::vec((0..5_u8, 0..6_u8, any::<prop::sample::Index>()), 0..200),
        ) {
            let mut queues = Queues::new(Limits { seats, max_queued: 12, max_queued_per_flow: 4 });
            let mut tickets = Vec::new();
            for (step, flow, index) in steps {
                match step {
                    0 | 1 if !tickets.is_empty() => queues.release(tickets.swap_remove(index.index(tickets.len()))),
                    2 => tickets.extend(queues.admit(flow, Weight::Heavy, || ())),
                    _ => tickets.extend(queues.admit(flow, Weight::Light, || ())),
                }
                while queues.dispatch_next().is_some() {}
                prop_assert!(queues.running() <= seats && queues.waiting() <= 12);
                prop_assert_eq!(queues.running() + queues.waiting(), tickets.len() as u64);
                prop_assert!(queues.running() == seats || queues.flows.values().all(|flow| flow.load > 0));
            }
            for ticket in tickets {
                queues.release(ticket);
            }
            prop_assert!(queues.flows.is_empty() && queues.waiting_flows.is_empty());
        }
    }
}
