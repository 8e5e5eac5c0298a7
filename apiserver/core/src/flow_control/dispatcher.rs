//! Seats and queues of the priority levels.
//!
//! Each level has its nominal share of the server's seats. It may also borrow seats that other levels lend and do not
//! use at that moment. A flow's requests wait in the shortest queue of its hand (shuffle sharding), and a free seat
//! goes to the queue with the fewest requests executing.
//!
//! A queue borrows only while more seats are left to borrow than it has itself. So a flood of long lists leaves a few, and another
//! flow of its level need not wait for one of those lists to end.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde_json::Value;
use xebec_api::meta;

use crate::context::next_random;

/// Queues of one level, whatever its configuration asks for.
const QUEUES_MAX: usize = 4096;

/// The right to execute one request; to be given back with [`Dispatcher::release`].
#[derive(Debug, PartialEq, Eq)]
pub struct Seat {
    level: Arc<str>,
    queue: usize,
}

/// What becomes of an arriving request.
#[derive(Debug, PartialEq, Eq)]
pub enum Admitted {
    /// Its level is exempt.
    Exempt,
    /// It executes now.
    Seated(Seat),
    /// Its waiter is returned with a seat by a later call.
    Queued,
    /// Its level has no seat, and no space in a queue.
    Rejected,
}

#[derive(Debug)]
struct Queue<W> {
    waiting: VecDeque<W>,
    executing: usize,
    /// When it last got a seat, so that equally busy queues take turns.
    served_at: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Limits {
    is_exempt: bool,
    nominal: usize,
    lendable: usize,
    borrowable: usize,
    queues: usize,
    hand: usize,
    queue_length: usize,
}

#[derive(Debug)]
struct Level<W> {
    limits: Limits,
    executing: usize,
    /// Only queues that are in use.
    queues: BTreeMap<usize, Queue<W>>,
}

/// Decides which requests execute. `W` stands for a waiting request.
#[derive(Debug)]
pub struct Dispatcher<W> {
    seats: usize,
    levels: BTreeMap<Arc<str>, Level<W>>,
    clock: u64,
}

impl<W> Dispatcher<W> {
    /// A dispatcher for a server that executes `seats` requests at once; it has no levels yet.
    pub fn new(seats: usize) -> Self {
        Self { seats, levels: BTreeMap::new(), clock: 0 }
    }

    /// Takes over the PriorityLevelConfigurations. A level that is gone keeps its limits until it has drained.
    pub fn configure(&mut self, configurations: &[Value]) -> Vec<(W, Seat)> {
        let part = |level: &'_ Value| level["spec"].get("limited").unwrap_or(&level["spec"]["exempt"]).clone();
        let number = |value: &Value, key: &str| value[key].as_u64().and_then(|number| usize::try_from(number).ok());
        let shares = |level: &Value| number(&part(level), "nominalConcurrencyShares").unwrap_or(0);
        let all_shares = configurations.iter().map(shares).sum::<usize>().max(1);

        self.levels.retain(|_, level| !level.queues.is_empty());
        for configuration in configurations {
            let spec = part(configuration);
            let nominal = (self.seats * shares(configuration)).div_ceil(all_shares);
            let percent = |key: &str| number(&spec, key).map(|percent| (nominal * percent + 50) / 100);
            let queuing = |key: &str| number(&spec["limitResponse"]["queuing"], key);
            let queues = queuing("queues").unwrap_or(1).clamp(1, QUEUES_MAX);
            let limits = Limits {
                is_exempt: meta::str_at(configuration, &["spec", "type"]) == "Exempt",
                nominal,
                lendable: percent("lendablePercent").unwrap_or(0),
                borrowable: percent("borrowingLimitPercent").unwrap_or(self.seats),
                queues,
                hand: queuing("handSize").unwrap_or(1).clamp(1, queues),
                queue_length: queuing("queueLengthLimit").unwrap_or(0),
            };

            let empty = || Level { limits, executing: 0, queues: BTreeMap::new() };
            self.levels.entry(meta::name(configuration).into()).or_insert_with(empty).limits = limits;
        }

        self.dispatch()
    }

    /// Admits a request of a flow. `waiter` is called if it has to wait; `is_waiting` tells which waiters have not
    /// given up.
    pub fn arrive(
        &mut self,
        level: &str,
        flow: u64,
        waiter: impl FnOnce() -> W,
        is_waiting: fn(&W) -> bool,
    ) -> Admitted {
        let borrowable = self.borrowable_seats();
        let name = self.levels.get_key_value(level).map(|(name, _)| Arc::clone(name));
        let (Some(name), Some(level)) = (name, self.levels.get_mut(level)) else { return Admitted::Rejected };
        if level.limits.is_exempt {
            return Admitted::Exempt;
        }

        // Shuffle sharding: a flow always draws the same queues, and joins the shortest.
        let mut state = flow;
        let limits = level.limits;
        let hand = (0..limits.hand).map(|_| (next_random(&mut state) % limits.queues as u64) as usize);
        let index =
            hand.min_by_key(|index| level.queues.get(index).map_or(0, |queue| queue.waiting.len())).unwrap_or(0);
        let has_seat = level.has_seat(borrowable, level.queues.get(&index).map_or(0, |queue| queue.executing));
        if !has_seat && limits.queue_length == 0 {
            return Admitted::Rejected;
        }

        let empty = || Queue { waiting: VecDeque::new(), executing: 0, served_at: 0 };
        let queue = level.queues.entry(index).or_insert_with(empty);
        if has_seat {
            queue.executing += 1;
            level.executing += 1;
            return Admitted::Seated(Seat { level: name, queue: index });
        }

        queue.waiting.retain(is_waiting);
        if queue.waiting.len() >= limits.queue_length {
            return Admitted::Rejected;
        }
        queue.waiting.push_back(waiter());
        Admitted::Queued
    }

    /// Takes a seat back; returns the waiters that now have one.
    pub fn release(&mut self, seat: Seat) -> Vec<(W, Seat)> {
        if let Some(level) = self.levels.get_mut(&seat.level)
            && let Some(queue) = level.queues.get_mut(&seat.queue)
        {
            queue.executing -= 1;
            level.executing -= 1;
            if queue.executing == 0 && queue.waiting.is_empty() {
                level.queues.remove(&seat.queue);
            }
        }
        self.dispatch()
    }

    /// Each level's share of the server's seats.
    pub fn nominal_seats(&self) -> impl Iterator<Item = (&str, usize)> {
        self.levels.iter().map(|(name, level)| (&**name, level.limits.nominal))
    }

    /// Requests executing and waiting, by level.
    pub fn usage(&self) -> impl Iterator<Item = (&str, usize, usize)> {
        let waiting = |level: &Level<W>| level.queues.values().map(|queue| queue.waiting.len()).sum();
        self.levels.iter().map(move |(name, level)| (&**name, level.executing, waiting(level)))
    }

    fn dispatch(&mut self) -> Vec<(W, Seat)> {
        let mut seated = Vec::new();
        loop {
            let borrowable = self.borrowable_seats();
            let ready = self.levels.iter_mut().filter(|(_, level)| level.has_seat_for_waiter(borrowable));
            // A level below its own share goes before one that borrows.
            let next = ready.min_by_key(|(_, level)| level.executing.saturating_sub(level.limits.nominal));
            let Some((name, level)) = next else { return seated };

            let waiting = level.queues.iter_mut().filter(|(_, queue)| !queue.waiting.is_empty());
            let Some((index, queue)) = waiting.min_by_key(|(_, queue)| (queue.executing, queue.served_at)) else {
                return seated;
            };

            self.clock += 1;
            queue.executing += 1;
            queue.served_at = self.clock;
            level.executing += 1;
            if let Some(waiter) = queue.waiting.pop_front() {
                seated.push((waiter, Seat { level: Arc::clone(name), queue: *index }));
            }
        }
    }

    /// Seats that are lent and idle, less those that are borrowed.
    fn borrowable_seats(&self) -> usize {
        let idle = |level: &Level<W>| level.limits.nominal.saturating_sub(level.executing).min(level.limits.lendable);
        let borrowed = |level: &Level<W>| level.executing.saturating_sub(level.limits.nominal);
        self.levels.values().map(idle).sum::<usize>().saturating_sub(self.levels.values().map(borrowed).sum())
    }
}

impl<W> Level<W> {
    fn has_seat(&self, borrowable: usize, executing_of_queue: usize) -> bool {
        let Limits { is_exempt, nominal, borrowable: limit, queues, .. } = self.limits;
        // With one queue, no other flow could take them.
        let left_for_others = if queues == 1 { 0 } else { executing_of_queue };
        is_exempt || self.executing < nominal || (borrowable > left_for_others && self.executing < nominal + limit)
    }

    fn has_seat_for_waiter(&self, borrowable: usize) -> bool {
        self.queues.values().any(|queue| !queue.waiting.is_empty() && self.has_seat(borrowable, queue.executing))
    }
}

#[cfg(test)]
mod tests {
    use super::super::default_configuration;
    use super::*;

    fn flooded() -> (Dispatcher<&'static str>, Vec<Seat>) {
        flooded_with(&default_configuration().0)
    }

    fn flooded_with(levels: &[Value]) -> (Dispatcher<&'static str>, Vec<Seat>) {
        let mut dispatcher = Dispatcher::new(600);
        dispatcher.configure(levels);
        let mut seats = Vec::new();
        loop {
            match dispatcher.arrive("global-default", 1, || "flood", |_| true) {
                Admitted::Seated(seat) => seats.push(seat),
                Admitted::Queued => {}
                _ => return (dispatcher, seats),
            }
        }
    }

    #[test]
    fn a_flood_borrows_idle_seats_but_leaves_other_levels_their_share() {
        let (mut dispatcher, seats) = flooded();
        assert!((50..600).contains(&seats.len()), "{}", seats.len());
        for _ in 0..98 {
            assert!(matches!(dispatcher.arrive("node-high", 2, || "node", |_| true), Admitted::Seated(_)));
        }
        assert_eq!(dispatcher.arrive("exempt", 3, || "admin", |_| true), Admitted::Exempt);
    }

    #[test]
    fn a_flood_leaves_another_flow_of_its_level_a_seat_to_borrow() {
        let (mut dispatcher, _seats) = flooded();
        assert!(matches!(dispatcher.arrive("global-default", 2, || "alice", |_| true), Admitted::Seated(_)));
    }

    #[test]
    fn another_flow_of_a_flooded_level_gets_the_next_seat() {
        let mut levels = default_configuration().0;
        for limited in levels.iter_mut().filter_map(|level| level["spec"].get_mut("limited")) {
            limited["borrowingLimitPercent"] = Value::from(0);
        }

        let (mut dispatcher, mut seats) = flooded_with(&levels);
        // Until each queue of the flood has had its first seat, those queues are as idle as any other.
        for _ in 0..6 {
            assert_eq!(dispatcher.release(seats.pop().expect("a seat")).len(), 1);
        }
        assert_eq!(dispatcher.arrive("global-default", 2, || "alice", |_| true), Admitted::Queued);
        let next = dispatcher.release(seats.pop().expect("a seat"));
        assert_eq!(next.iter().map(|(who, _)| *who).collect::<Vec<_>>(), ["alice"]);
    }

    #[test]
    fn every_waiter_is_seated_in_the_end_and_nothing_is_left() {
        let (mut dispatcher, mut seats) = flooded();
        while let Some(seat) = seats.pop() {
            seats.extend(dispatcher.release(seat).into_iter().map(|(_, seat)| seat));
        }
        assert!(dispatcher.usage().all(|(_, executing, waiting)| (executing, waiting) == (0, 0)));
        assert!(dispatcher.levels.values().all(|level| level.queues.is_empty()));
    }
}
