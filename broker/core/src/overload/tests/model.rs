//! A broker in virtual time: one run queue, a CPU quota as a cgroup enforces it, and clients without a retry budget.
//!
//! **Units**: microseconds.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::{Duration, Instant};

use crate::overload::controller::{Controller, DELAY_STALLED, Outcome, PROBE_PASSES, PROBE_PAUSE};
use crate::overload::work::{Level, Work};

pub(super) const MS: u64 = 1_000;
pub(super) const SECOND: u64 = 1_000 * MS;
const PERIOD: u64 = 100 * MS;
/// A request costs two steps to read, even if it is refused, and [`STEPS`] to serve: 1 ms in all.
const STEP: u64 = 100;
const STEPS: usize = 8;
const TICKETS: u64 = 16;
const TICKET_RETURN: u64 = 500 * MS;

#[derive(Clone, Copy)]
pub(super) struct Request {
    pub(super) work: Work,
    pub(super) caller: u64,
    pub(super) due: u64,
    /// How long it waits for the connector or the disk.
    remote: u64,
    id: u64,
    /// `None` unless it was served.
    pub(super) took: Option<u64>,
}

enum Task {
    Read(usize),
    Serve { request: usize, step: usize },
    Probe { due: u64, pass: usize },
}

#[derive(Default)]
pub(super) struct Model {
    /// CPU time per period.
    quota: u64,
    /// Applies to the requests that are offered next.
    pub(super) remote: u64,
    /// Until then, each request that is served is followed by another.
    pub(super) closed_loop_until: u64,
    pub(super) frozen: Range<u64>,
    pub(super) requests: Vec<Request>,
    pub(super) level_max: Level,
    timers: BTreeMap<u64, Vec<Task>>,
    /// When each caller has all its tickets again.
    tickets_back: BTreeMap<u64, u64>,
    waiting: BTreeMap<u64, usize>,
    random: u64,
}

impl Model {
    /// A broker that can serve this many requests per second.
    pub(super) fn new(capacity: u64) -> Self {
        Self { quota: capacity * MS * PERIOD / SECOND, remote: 3 * MS, ..Self::default() }
    }

    /// Offers requests at random times, from random callers.
    pub(super) fn offer(&mut self, work: Work, callers: Range<u64>, per_second: u64, during: Range<u64>) {
        for _ in 0..per_second * (during.end - during.start) / SECOND {
            let caller = self.pick(&callers);
            let due = self.pick(&during);
            self.schedule(due, Task::Read(self.requests.len()));
            self.requests.push(Request { work, caller, due, remote: self.remote, id: 0, took: None });
        }
    }

    /// Runs until all requests are decided and the probe rests.
    pub(super) fn run(&mut self) {
        let start = Instant::now();
        let mut controller = Controller::new(1, start);
        let mut ready = VecDeque::new();
        let mut spent_by_period = BTreeMap::<u64, u64>::new();
        let mut is_probing = false;
        let mut now = 0;
        loop {
            let spent = spent_by_period.entry(now / PERIOD).or_default();
            if *spent >= self.quota || self.frozen.contains(&now) {
                now = (now / PERIOD + 1) * PERIOD;
                continue;
            }
            while let Some(timer) = self.timers.first_entry().filter(|timer| *timer.key() <= now) {
                ready.extend(timer.remove());
            }
            let Some(task) = ready.pop_front() else {
                let Some(next) = self.timers.keys().next() else { return };
                now = *next;
                continue;
            };
            is_probing &= !matches!(task, Task::Probe { pass: PROBE_PASSES, .. });
            let cost = self.perform(task, &mut controller, now, start + Duration::from_micros(now));
            *spent += cost;
            now += cost;
            self.carry_out(&mut controller, now);
            if !is_probing && controller.needs_round() {
                is_probing = true;
                let due = now + PROBE_PAUSE.as_micros() as u64;
                self.schedule(due, Task::Probe { due, pass: 0 });
            }
        }
    }

    /// The part of these requests that was served within a second, not counting their remote wait.
    pub(super) fn served(&self, is_meant: impl Fn(&Request) -> bool) -> f64 {
        let meant: Vec<_> = self.requests.iter().filter(|it| is_meant(it)).collect();
        let served = meant.iter().filter(|it| it.took.is_some_and(|took| took <= SECOND + it.remote));
        served.count() as f64 / meant.len() as f64
    }

    pub(super) fn p99(&self) -> u64 {
        let mut times: Vec<u64> = self.requests.iter().filter_map(|it| it.took).collect();
        times.sort_unstable();
        times[times.len() * 99 / 100]
    }

    /// Returns the CPU time that the task takes.
    fn perform(&mut self, task: Task, controller: &mut Controller, now: u64, instant: Instant) -> u64 {
        match task {
            Task::Read(request) => {
                let Request { work, caller, .. } = self.requests[request];
                if work < Work::Session {
                    if controller.admit(work, caller) {
                        self.schedule(now, Task::Serve { request, step: 1 });
                    }
                } else if self.has_ticket(caller, now) {
                    self.requests[request].id = controller.enter(work, caller, instant);
                    self.waiting.insert(self.requests[request].id, request);
                } else {
                    return 0;
                }
                2 * STEP
            }
            Task::Serve { request, step: STEPS } => {
                let request = &mut self.requests[request];
                request.took = Some(now - request.due);
                controller.leave(request.id);
                let next = Request { due: now, took: None, ..*request };
                if now < self.closed_loop_until {
                    self.schedule(now, Task::Read(self.requests.len()));
                    self.requests.push(next);
                }
                STEP
            }
            Task::Serve { request, step } => {
                let wait = if step == STEPS / 2 { self.requests[request].remote } else { 0 };
                self.schedule(now + wait, Task::Serve { request, step: step + 1 });
                STEP
            }
            Task::Probe { due, pass: PROBE_PASSES } => {
                controller.end_round(Duration::from_micros(now - due), instant);
                0
            }
            Task::Probe { due, pass } => {
                let pass = if Duration::from_micros(now - due) >= DELAY_STALLED { PROBE_PASSES } else { pass + 1 };
                self.schedule(now, Task::Probe { due, pass });
                0
            }
        }
    }

    fn has_ticket(&self, caller: u64, now: u64) -> bool {
        let Some(back) = self.tickets_back.get(&caller) else { return true };
        let waiting = self.waiting.values().filter(|request| self.requests[**request].caller == caller).count();
        back.saturating_sub(now).div_ceil(TICKET_RETURN) + (waiting as u64) < TICKETS
    }

    fn carry_out(&mut self, controller: &mut Controller, now: u64) {
        while let Some((id, outcome)) = controller.poll() {
            let request = self.waiting.remove(&id).expect("each request is decided once");
            if outcome == Outcome::Admitted {
                self.schedule(now, Task::Serve { request, step: 1 });
            } else {
                let back = self.tickets_back.entry(self.requests[request].caller).or_default();
                *back = (now.max(*back) + TICKET_RETURN).min(now + TICKETS * TICKET_RETURN);
            }
        }
        self.level_max = self.level_max.max(controller.level());
        if controller.level() < Level::Overloaded {
            self.tickets_back.clear();
        }
    }

    fn schedule(&mut self, at: u64, task: Task) {
        self.timers.entry(at).or_default().push(task);
    }

    fn pick(&mut self, range: &Range<u64>) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        range.start + (self.random >> 24) % (range.end - range.start)
    }
}
