use std::collections::VecDeque;

use proptest::prelude::*;
use prost::Message as _;

use super::*;

const BUDGET_BYTES: u32 = 4 << 20;

/// A machine with its program, and the bytes that are on their way from it.
struct Side {
    machine: Machine,
    written: u64,
    read: u64,
    has_seen_end: bool,
    wire: VecDeque<u8>,
}

/// The stream's bytes from an offset, with a period that no window or chunk size shares.
fn bytes_at(offset: u64, count: usize) -> Vec<u8> {
    let period: Vec<u8> = (offset..offset + 251).map(|at| (at % 251) as u8).collect();
    let mut bytes = period.repeat(count.div_ceil(period.len()));
    bytes.truncate(count);
    bytes
}

impl Side {
    fn write(&mut self, count: usize) {
        let mut bytes = BytesMut::from(&bytes_at(self.written, count.min(self.machine.room() + 1))[..]);
        self.written += self.machine.write(&mut bytes) as u64;
    }

    fn read(&mut self, count: usize) -> bool {
        match self.machine.read(count) {
            Read::Bytes(bytes) => {
                assert!(!self.has_seen_end && bytes[..] == bytes_at(self.read, bytes.len())[..]);
                self.read += bytes.len() as u64;
                return true;
            }
            Read::End => self.has_seen_end = true,
            Read::Nothing => {}
            Read::Reset(code) => panic!("reset with {code}"),
        }
        false
    }

    fn transmit(&mut self) {
        while self.machine.wants_transmit() {
            let (head, payload) = self.machine.transmit().expect("it wants to");
            self.wire.extend(&head[..]);
            self.wire.extend(&payload[..]);
        }
        assert_eq!(self.machine.transmit(), None);
    }
}

struct Pair([Side; 2], Budget);

impl Pair {
    fn new() -> Self {
        let budget = Budget::new(BUDGET_BYTES);
        let side = |()| Side {
            machine: Machine::new(&budget),
            written: 0,
            read: 0,
            has_seen_end: false,
            wire: VecDeque::new(),
        };
        Self([(); 2].map(side), budget)
    }

    fn deliver(&mut self, from: usize, count: usize) {
        self.0[from].transmit();
        let wire = &mut self.0[from].wire;
        let mut bytes = vec![0; count.min(wire.len())];
        std::io::Read::read_exact(wire, &mut bytes).unwrap();
        self.0[1 - from].machine.receive(&bytes).expect("the peer is right");
    }

    /// One round trip, in which both programs read everything.
    fn exchange(&mut self) {
        for from in [0, 1, 0] {
            self.deliver(from, usize::MAX);
            while self.0[1 - from].read(usize::MAX) {}
        }
    }

    fn replace_hop(&mut self) {
        for side in &mut self.0 {
            side.wire.clear();
            side.machine.attach();
        }
    }

    fn restart(&mut self, at: usize) {
        let machine = &mut self.0[at].machine;
        let bytes = std::mem::replace(machine, Machine::new(&self.1)).snapshot().unwrap().encode_to_vec();
        *machine = Machine::restore(Snapshot::decode(&bytes[..]).unwrap(), &self.1).unwrap();
        self.replace_hop();
    }

    fn settle(&mut self) {
        for _ in 0..4 {
            self.exchange();
            self.0.iter_mut().for_each(|side| _ = side.machine.tick());
        }
        self.exchange();
    }

    /// Writes as much as the first side takes, and returns how much that was.
    fn fill(&mut self) -> u64 {
        let before = self.0[0].written;
        while self.0[0].machine.room() > 0 {
            self.0[0].write(CHUNK_BYTES_MAX);
            self.0[0].transmit();
        }
        self.0[0].written - before
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Write(usize),
    Read(usize),
    Deliver(usize),
    Fill,
    Exchange,
    Close,
    Tick,
    Ping,
    /// Whatever is on its way is lost.
    Break,
    /// The same, and one side continues from its snapshot.
    Restart,
}

fn steps() -> impl Strategy<Value = Vec<(usize, Step)>> {
    let size = || prop_oneof![1..40_usize, 1..200_000_usize];
    let step = prop_oneof![
        20 => size().prop_map(Step::Write),
        20 => size().prop_map(Step::Read),
        30 => size().prop_map(Step::Deliver),
        5 => Just(Step::Fill),
        10 => Just(Step::Exchange),
        1 => Just(Step::Close),
        15 => Just(Step::Tick),
        2 => Just(Step::Ping),
        8 => Just(Step::Break),
        6 => Just(Step::Restart),
    ];
    prop::collection::vec((0..2_usize, step), 0..120)
}

proptest! {
    #[test]
    fn whatever_breaks_a_prefix_is_read_and_everything_before_a_clean_end(steps in steps()) {
        let mut pair = Pair::new();
        for (at, step) in steps {
            match step {
                Step::Write(count) => pair.0[at].write(count),
                Step::Read(count) => _ = pair.0[at].read(count),
                Step::Deliver(count) => pair.deliver(at, count),
                Step::Fill => _ = pair.fill(),
                Step::Exchange => pair.exchange(),
                Step::Close => pair.0[at].machine.close(),
                Step::Tick => _ = pair.0[at].machine.tick(),
                Step::Ping => pair.0[at].machine.ping(),
                Step::Break => pair.replace_hop(),
                Step::Restart => pair.restart(at),
            }
            for (reader, writer) in [(&pair.0[0], &pair.0[1]), (&pair.0[1], &pair.0[0])] {
                prop_assert!(reader.read <= writer.written && (!reader.has_seen_end || reader.read == writer.written));
                prop_assert!(reader.has_seen_end || !writer.machine.is_delivered());
            }
            let covered = BUDGET_BYTES - pair.1.left_bytes() + 4 * WINDOW_BYTES_MIN + 2 * CHUNK_BYTES_MAX as u32;
            prop_assert!(pair.0.iter().map(|side| side.machine.buffered_bytes()).sum::<usize>() <= covered as usize);
        }
        pair.settle();
        prop_assert_eq!(pair.0.each_ref().map(|side| side.machine.buffered_bytes()), [0, 0], "idle");
        prop_assert_eq!(pair.1.left_bytes(), BUDGET_BYTES, "idle");
        pair.0.iter_mut().for_each(|side| side.machine.close());
        pair.exchange();
        prop_assert!(pair.0.iter().all(|side| side.machine.is_complete()));
        prop_assert_eq!((pair.0[0].read, pair.0[1].read), (pair.0[1].written, pair.0[0].written));
    }
}

#[test]
fn a_window_grows_for_a_program_that_keeps_up_and_leaves_room_for_others() {
    let mut pair = Pair::new();
    let taken = [(); 6].map(|()| {
        pair.exchange();
        pair.fill()
    });
    assert_eq!(taken[..3], [1, 2, 4].map(|times| times * u64::from(WINDOW_BYTES_MIN)));
    assert!(pair.1.left_bytes() > BUDGET_BYTES / 2, "{taken:?}");
}

#[test]
fn a_side_whose_program_does_not_read_still_answers_and_sends() {
    let mut pair = Pair::new();
    assert_eq!(pair.fill(), u64::from(WINDOW_BYTES_MIN));
    for _ in 0..10 {
        pair.0[1].write(CHUNK_BYTES_MAX);
        pair.deliver(1, usize::MAX);
        while pair.0[0].read(usize::MAX) {}
        pair.deliver(0, usize::MAX);
    }
    assert_eq!((pair.0[0].read, pair.0[0].machine.room()), (10 * CHUNK_BYTES_MAX as u64, 0));
}

#[test]
fn requests_and_responses_carry_the_acknowledgements() {
    let mut pair = Pair::new();
    for from in [0, 1].repeat(200) {
        pair.0[from].write(1_000);
        pair.deliver(from, usize::MAX);
        assert!(pair.0[1 - from].read(usize::MAX));
        assert!(!pair.0[1 - from].machine.wants_transmit());
    }
}

#[test]
fn a_reset_comes_after_what_was_written() {
    let mut pair = Pair::new();
    pair.0[0].write(3);
    pair.0[0].machine.reset(SessionCode::AppReset);
    pair.deliver(0, usize::MAX);
    assert!(pair.0[1].read(10));
    assert_eq!(pair.0[1].machine.read(10), Read::Reset(SessionCode::AppReset));
}

#[test]
fn an_inconsistent_snapshot_is_refused_and_a_reset_stream_has_none() {
    let mut pair = Pair::new();
    pair.0[0].write(10);
    let changes: [fn(&mut Snapshot); 5] = [
        |it| it.sent.chunks.clear(),
        |it| it.sent.written = 9,
        |it| it.sent.acknowledged = 11,
        |it| it.sent.window = 10,
        |it| it.received.window = WINDOW_BYTES_MAX.into(),
    ];
    for change in changes {
        let mut snapshot = pair.0[0].machine.snapshot().unwrap();
        change(&mut snapshot);
        assert!(Machine::restore(snapshot, &pair.1).is_none());
    }
    pair.0[0].machine.reset(SessionCode::AppReset);
    assert!(pair.0[0].machine.snapshot().is_none());
}

#[test]
fn fuzz_resumable_streams() {
    let mut pair = Pair::new();
    pair.0[0].write(20);
    pair.0[0].machine.ping();
    pair.0[0].machine.close();
    pair.0[0].machine.reset(SessionCode::PeerGone);
    pair.0[0].transmit();
    selvedge_fuzz::run(&[selvedge_fuzz::joined(&[Vec::from(pair.0[0].wire.clone())])], |input| {
        let mut machine = Machine::new(&Budget::new(0));
        for part in selvedge_fuzz::parts(input) {
            machine.write(&mut part.into());
            if machine.receive(part).is_err() {
                return;
            }
            machine.read(part.len());
            machine.tick();
            while machine.transmit().is_some() {}
            assert!(machine.buffered_bytes() <= 2 * WINDOW_BYTES_MIN as usize + CHUNK_BYTES_MAX);
        }
    });
}
