//! A gate in front of a modelled server, and the queue alone.

use super::*;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

const MS: Duration = Duration::from_millis(1);
const BUSY: u8 = 1;
const QUIET: u8 = 2;
const TABLES: usize = 32;
/// A response that takes longer is of no use to its client.
const PROMPT_MS: u32 = 500;

#[derive(Debug, Clone, Copy)]
struct Call {
    table: u8,
    due_ms: u32,
}

/// A waiting call, which reports its refusal when the gate drops it.
struct Turn {
    call: Option<Call>,
    refused: Rc<RefCell<Vec<Call>>>,
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.refused.borrow_mut().extend(self.call);
    }
}

/// One processor that serves its queue in order, followed by work that needs no processor.
#[derive(Clone, Copy)]
struct Server {
    per_s: u32,
    round_trip_ms: u32,
    work_ms: u32,
    /// The share of responses that a retransmission delays by 250 ms.
    delayed_percent: u32,
}

const NEAR: Server = Server { per_s: 1_000, round_trip_ms: 1, work_ms: 2, delayed_percent: 0 };
const FAR: Server = Server { per_s: 5_000, round_trip_ms: 150, ..NEAR };
/// Like a strong table.
const SLOW_WORK: Server = Server { per_s: 2_000, work_ms: 200, ..NEAR };

#[derive(Debug, Default, Clone, Copy)]
struct Counts {
    prompt: u32,
    late: u32,
    refused: u32,
    refusal_ms_max: u32,
    in_flight_max: u64,
}

/// Advances in steps of 1 ms.
struct Model {
    server: Server,
    gate: Gate<u8, Turn>,
    now_ms: u32,
    /// Each call with the time at which it was sent. `None` is a probe.
    run_queue: VecDeque<(Option<Call>, u32)>,
    responses: BTreeMap<u32, Vec<(Option<Call>, u32)>>,
    refused: Rc<RefCell<Vec<Call>>>,
    counts: [Counts; TABLES],
    served: u32,
}

/// The events of this millisecond, at an even rate.
fn share_of_ms(per_s: u32, now_ms: u32) -> u32 {
    let until = |ms: u32| u64::from(per_s) * u64::from(ms) / 1_000;
    u32::try_from(until(now_ms + 1) - until(now_ms)).unwrap()
}

impl Model {
    fn new(server: Server) -> Model {
        let mut model = Model {
            server,
            gate: Gate::default(),
            now_ms: 0,
            run_queue: VecDeque::new(),
            responses: BTreeMap::new(),
            refused: Rc::default(),
            counts: Default::default(),
            served: 0,
        };
        model.offer(0, 1);
        model
    }

    fn offer(&mut self, per_s: u32, seconds: u32) -> Counts {
        self.offer_to_tables(&[(BUSY, per_s)], seconds)[usize::from(BUSY)]
    }

    fn offer_to_tables(&mut self, rates: &[(u8, u32)], seconds: u32) -> [Counts; TABLES] {
        for _ in 0..seconds * 1_000 {
            for (table, per_s) in rates {
                for _ in 0..share_of_ms(*per_s, self.now_ms) {
                    self.arrive(*table, false);
                }
            }
            self.step();
        }
        std::mem::take(&mut self.counts)
    }

    fn arrive(&mut self, table: u8, is_held: bool) {
        let call = Call { table, due_ms: self.now_ms };
        if self.gate.try_enter(table) {
            self.gate.record_sent();
            self.run_queue.push_back((Some(call), self.now_ms));
        } else {
            let turn = Turn { call: Some(call), refused: Rc::clone(&self.refused) };
            self.gate.push(table, is_held, turn, self.now_ms * MS);
        }
    }

    fn step(&mut self) {
        let Server { per_s, round_trip_ms, work_ms, delayed_percent } = self.server;
        let now_ms = self.now_ms;
        if now_ms.is_multiple_of(100) {
            self.run_queue.push_back((None, now_ms));
        }
        for _ in 0..share_of_ms(per_s, now_ms) {
            let Some((call, sent_ms)) = self.run_queue.pop_front() else { break };
            self.served += 1;
            let retransmission_ms = if self.served * 37 % 100 < delayed_percent { 250 } else { 0 };
            let work_ms = if call.is_some() { work_ms } else { 0 };
            let due_ms = now_ms + round_trip_ms + work_ms + retransmission_ms;
            self.responses.entry(due_ms).or_default().push((call, sent_ms));
        }
        for (call, sent_ms) in self.responses.remove(&now_ms).unwrap_or_default() {
            let took = (now_ms - sent_ms) * MS;
            let Some(call) = call else {
                self.gate.record_probe(took, now_ms * MS);
                continue;
            };
            self.gate.record_response(
                Sample { took, work: work_ms * MS, is_throttled: false },
                now_ms * MS,
            );
            self.gate.leave(call.table, true);
            let counts = &mut self.counts[usize::from(call.table)];
            if now_ms - call.due_ms <= PROMPT_MS {
                counts.prompt += 1;
            } else {
                counts.late += 1;
            }
        }
        let queued = self.run_queue.len();
        self.gate.advance(now_ms * MS, |mut turn| {
            self.run_queue.push_back((turn.call.take(), now_ms));
            true
        });
        for _ in queued..self.run_queue.len() {
            self.gate.record_sent();
        }
        for call in self.refused.take() {
            let counts = &mut self.counts[usize::from(call.table)];
            counts.refused += 1;
            counts.refusal_ms_max = counts.refusal_ms_max.max(now_ms - call.due_ms);
        }
        let counts = &mut self.counts[usize::from(BUSY)];
        counts.in_flight_max = counts.in_flight_max.max(self.gate.in_flight());
        self.now_ms += 1;
    }
}

#[test]
fn nothing_is_refused_below_the_capacity() {
    for server in [NEAR, FAR, SLOW_WORK] {
        let mut model = Model::new(server);
        let rate = server.per_s * 3 / 4;
        let cold = model.offer(rate, 5);
        assert_eq!(cold.refused, 0, "{} a second: {cold:?}", server.per_s);
        let steady = model.offer(rate, 5);
        assert!(steady.refused == 0 && steady.prompt > rate * 49 / 10, "{steady:?}");
    }
}

#[test]
fn the_backlog_of_a_failover_does_not_double_the_limit_of_a_saturated_node() {
    let mut model = Model::new(Server { per_s: 300, round_trip_ms: 60, ..NEAR });
    model.offer(0, 1);
    for _ in 0..300 {
        model.arrive(BUSY, true);
    }
    let counts = model.offer(150, 3);
    assert!(counts.refused == 0 && counts.in_flight_max < 2 * LIMIT_INITIAL, "{counts:?}");
}

#[test]
fn stuck_requests_at_an_idle_node_do_not_hold_up_the_others() {
    let mut model = Model::new(NEAR);
    while model.gate.try_enter(BUSY) {
        model.gate.record_sent();
    }
    let counts = model.offer(200, 2);
    assert!(counts.late == 0 && counts.prompt > 390, "{counts:?}");
}

#[test]
fn a_short_queue_of_closed_loop_callers_does_not_starve_its_oldest() {
    let mut queue = FairQueue::new(Order::NewestFirstIfStanding);
    let waiter = |ms: u32| Waiter { cost: 1, arrived: ms * MS, is_held: false, turn: () };
    queue.push(BUSY, waiter(0));
    let mut refused = 0;
    for ms in (600..1_000).step_by(10) {
        queue.push(BUSY, waiter(ms));
        queue.pop(ms * MS);
        refused += queue.shed(ms * MS);
    }
    assert_eq!((refused, queue.has_waiters()), (1, false));
}

#[test]
fn packet_loss_does_not_lower_the_limit() {
    let mut model = Model::new(FAR);
    model.offer(3_000, 3);
    // A fifth of the packets is lost in each direction.
    model.server.delayed_percent = 36;
    let counts = model.offer(3_000, 10);
    assert!(counts.refused == 0 && counts.prompt > 29_000, "{counts:?}");
}

#[test]
fn the_goodput_stays_near_the_capacity_at_any_load() {
    for server in [NEAR, FAR, SLOW_WORK] {
        for percent in [110, 150, 300, 1_000] {
            let mut model = Model::new(server);
            let rate = server.per_s * percent / 100;
            model.offer(rate, 5);
            let counts = model.offer(rate, 20);
            assert!(counts.prompt > server.per_s * 20 * 8 / 10, "{percent} %: {counts:?}");
            assert!(counts.refused > 0 && counts.refusal_ms_max < 800, "{percent} %: {counts:?}");
        }
    }
}

#[test]
fn service_is_normal_a_second_after_a_spike() {
    let mut model = Model::new(NEAR);
    model.offer(3_000, 5);
    assert!(model.gate.is_throttling(model.now_ms * MS));
    model.offer(750, 1);
    let after = model.offer(750, 3);
    assert_eq!((after.refused, after.late), (0, 0));
    assert!(!model.gate.is_throttling(model.now_ms * MS));
}

#[test]
fn a_busy_table_does_not_starve_another() {
    for quiet_per_s in [10, 300] {
        let mut model = Model::new(NEAR);
        let counts = model.offer_to_tables(&[(BUSY, 10_000), (QUIET, quiet_per_s)], 10);
        let quiet = counts[usize::from(QUIET)];
        assert!(quiet.refused == 0 && quiet.prompt > quiet_per_s * 9, "{quiet:?}");
    }
}

#[test]
fn an_excess_that_is_spread_over_many_tables_is_refused_promptly() {
    let mut model = Model::new(Server { per_s: 300, ..NEAR });
    let rates = Vec::from_iter((0..32).map(|table| (table, 20)));
    model.offer_to_tables(&rates, 5);
    for counts in model.offer_to_tables(&rates, 10) {
        assert!(counts.prompt > 70 && counts.refusal_ms_max < 800, "{counts:?}");
        assert!(counts.prompt + counts.late + counts.refused > 190, "{counts:?}");
    }
}

#[test]
fn a_single_burst_is_served() {
    let mut model = Model::new(NEAR);
    for _ in 0..1_500 {
        model.arrive(BUSY, false);
    }
    assert_eq!(model.offer(300, 3).refused, 0);
}

/// The limit of a gate with a standing queue, after a second of these responses.
fn limit_after(sample: impl Fn(u32) -> Sample, has_connections: bool) -> u64 {
    let mut gate = Gate::default();
    let mut sent = 0;
    for ms in 0..1_000 {
        for _ in 0..10 {
            gate.push(BUSY, true, (), ms * MS);
        }
        gate.advance(ms * MS, |()| true);
        while sent < gate.in_flight() && (has_connections || sent < LIMIT_INITIAL) {
            gate.record_sent();
            sent += 1;
        }
        gate.record_response(sample(ms), ms * MS);
        gate.leave(BUSY, true);
        sent -= 1;
    }
    gate.in_flight() + 1
}

#[test]
fn the_limit_outgrows_neither_the_connections_nor_a_node_that_sheds() {
    let prompt = |_| Sample { took: MS, work: MS, is_throttled: false };
    assert!(limit_after(prompt, true) > 8 * LIMIT_INITIAL);
    assert_eq!(limit_after(prompt, false), 2 * LIMIT_INITIAL);
    let shedding = |ms: u32| match ms % 5 {
        0 => Sample { took: 60 * MS, work: MS, is_throttled: true },
        _ => prompt(ms),
    };
    assert!(limit_after(shedding, true) <= LIMIT_INITIAL);
}

#[test]
fn held_requests_are_served_from_the_spare_capacity() {
    let mut model = Model::new(NEAR);
    for _ in 0..1_500 {
        model.arrive(QUIET, true);
    }
    let held = model.offer_to_tables(&[(QUIET, 500)], 4)[usize::from(QUIET)];
    assert_eq!(held.refused, 0);
    assert!(held.late <= 1_500 && held.prompt + held.late > 3_490, "{held:?}");
}

#[test]
fn a_silent_node_gets_no_more_requests_and_causes_no_refusal() {
    let mut model = Model::new(NEAR);
    model.server.per_s = 0;
    let counts = model.offer(500, 3);
    assert_eq!((counts.refused, counts.in_flight_max), (0, LIMIT_INITIAL));
}

fn queue_of(order: Order, waiters: u32) -> (FairQueue<u8, u32>, Vec<Ticket>) {
    let mut queue = FairQueue::new(order);
    let waiter = |turn| Waiter { cost: 1, arrived: turn * MS, is_held: false, turn };
    let tickets = (0..waiters).map(|turn| queue.push(BUSY, waiter(turn))).collect();
    (queue, tickets)
}

#[test]
fn only_a_standing_queue_serves_the_newest_first() {
    let next = |order, waiters, now_ms| queue_of(order, waiters).0.pop(now_ms * MS).unwrap().1.turn;
    assert_eq!(next(Order::NewestFirstIfStanding, 70, 100), 0);
    assert_eq!(next(Order::NewestFirstIfStanding, 70, 101), 69);
    assert_eq!(next(Order::NewestFirstIfStanding, 64, 500), 0);
    assert_eq!(next(Order::NewestFirstIfStanding, 64, 501), 63);
    assert_eq!(next(Order::OldestFirst, 70, 900), 0);
}

#[test]
fn cancelled_work_leaves_the_queue() {
    let (mut queue, tickets) = queue_of(Order::OldestFirst, 3);
    queue.cancel(BUSY, tickets[0]);
    assert_eq!(queue.pop(3 * MS).unwrap().1.turn, 1);
    queue.cancel(BUSY, tickets[1]);
    assert_eq!(queue.waiters(BUSY), 1);
    queue.cancel(BUSY, tickets[2]);
    assert!(!queue.has_waiters());
}

#[test]
fn refusals_are_delayed_only_beyond_their_rate() {
    let mut pace = RefusalPace::new(100);
    let now = 1_000 * MS;
    assert_eq!([pace.delay(now), pace.delay(now + 10 * MS)], [Duration::ZERO; 2]);
    let delays = Vec::from_iter((0..100).map(|_| pace.delay(now + 10 * MS)));
    assert_eq!([delays[0], delays[99]], [10 * MS, REFUSAL_DELAY_MAX]);
}
