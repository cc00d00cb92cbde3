//! Tests of `sender`.

use super::*;
use proptest::prelude::*;

fn sender() -> Sender {
    Sender::new(Position(10), SenderLimits { batches: 2, bytes: 100 })
}

#[test]
fn the_window_fills_and_opens() {
    let mut sender = sender();
    assert_eq!(sender.next_read_position(), Some(Position(10)));
    sender.record_sent(Position(12), 10, None);
    assert_eq!(sender.next_read_position(), Some(Position(12)));
    sender.record_sent(Position(15), 10, None);
    assert_eq!(sender.next_read_position(), None);
    assert!(sender.record_ack(Position(12), Hlc(0)));
    assert_eq!(sender.next_read_position(), Some(Position(15)));
    assert_eq!(sender.unsaved_cursor(), Some(Position(12)));
    sender.record_saved_cursor(Position(12));
    assert_eq!(sender.unsaved_cursor(), None);
}

#[test]
fn one_batch_over_the_byte_limit_still_goes() {
    let mut sender = sender();
    sender.record_sent(Position(11), 1000, None);
    assert_eq!(sender.next_read_position(), None);
    sender.record_ack(Position(11), Hlc(0));
    assert_eq!(sender.next_read_position(), Some(Position(11)));
}

#[test]
fn a_closed_version_waits_for_its_position() {
    let mut sender = sender();
    sender.record_closed_timestamp(Hlc(5), Position(12));
    sender.record_closed_timestamp(Hlc(9), Position(20));
    assert!(!sender.has_announcement());
    assert_eq!(sender.announceable_closed_timestamp(Position(15)), Some(Hlc(5)));
    sender.record_sent(Position(15), 1, Some(Hlc(5)));
    assert_eq!(sender.announceable_closed_timestamp(Position(15)), None);
    assert_eq!(sender.announceable_closed_timestamp(Position(20)), Some(Hlc(9)));
    sender.record_ack(Position(15), Hlc(5));
    assert_eq!(sender.acked_closed_timestamp(), Hlc(5));
}

#[test]
fn a_backlog_closes_versions_before_it_reaches_the_end_of_the_log() {
    let mut sender = sender();
    for step in 0..2 * CLOSED_TIMESTAMPS_MAX as u64 {
        sender.record_closed_timestamp(Hlc(9_000 + step), Position(500));
    }
    for page in 11..200 {
        let upto = Position(page);
        let version = Hlc(10 * page);
        sender.record_closed_timestamp(version, upto);
        assert_eq!(sender.announceable_closed_timestamp(upto), Some(version));
        sender.record_sent(upto, 10, Some(version));
        sender.record_ack(upto, version);
        assert_eq!(sender.acked_closed_timestamp(), version);
    }
    assert_eq!(
        sender.announceable_closed_timestamp(Position(500)),
        Some(Hlc(8_999 + 2 * CLOSED_TIMESTAMPS_MAX as u64))
    );
}

#[test]
fn pages_without_own_changes_move_the_cursor() {
    let mut sender = sender();
    sender.record_skipped(Position(14));
    assert_eq!(sender.acked_position(), Position(14));
    sender.record_sent(Position(16), 1, None);
    sender.record_skipped(Position(30));
    assert_eq!(sender.acked_position(), Position(14));
    sender.record_ack(Position(16), Hlc(0));
    assert_eq!(sender.acked_position(), Position(30));
}

#[test]
fn a_broken_stream_sends_again_what_was_not_acknowledged() {
    let mut sender = sender();
    sender.record_closed_timestamp(Hlc(5), Position(12));
    sender.record_sent(Position(12), 1, Some(Hlc(5)));
    sender.rewind();
    assert_eq!(sender.next_read_position(), Some(Position(10)));
    assert_eq!(sender.announceable_closed_timestamp(Position(12)), Some(Hlc(5)));
    // An acknowledgement of before the break settles nothing that is not in flight.
    assert!(!sender.record_ack(Position(12), Hlc(5)));
    assert_eq!(sender.acked_position(), Position(10));
}

#[test]
fn the_stable_version_is_that_of_the_slowest_region() {
    let mut near = sender();
    let mut far = sender();
    near.record_closed_timestamp(Hlc(9), Position(10));
    near.record_sent(Position(10), 1, Some(Hlc(9)));
    near.record_ack(Position(10), Hlc(9));
    assert_eq!(stable_timestamp([&near, &far]), Hlc(0));
    far.record_closed_timestamp(Hlc(7), Position(10));
    far.record_sent(Position(10), 1, Some(Hlc(7)));
    far.record_ack(Position(10), Hlc(7));
    assert_eq!(stable_timestamp([&near, &far]), Hlc(7));
    assert_eq!(near.saved_closed_timestamp(), Hlc(9));
    assert_eq!(near.lag_ms(Hlc(9).ms() + 40), 40);
}

#[test]
fn what_a_new_leader_would_send_again_is_not_stable() {
    let mut sender = sender();
    sender.record_closed_timestamp(Hlc(5), Position(12));
    sender.record_sent(Position(12), 1, Some(Hlc(5)));
    sender.record_ack(Position(12), Hlc(5));
    assert_eq!(
        (sender.acked_closed_timestamp(), sender.saved_closed_timestamp()),
        (Hlc(5), Hlc(0))
    );
    sender.record_saved_cursor(Position(12));
    assert_eq!(sender.saved_closed_timestamp(), Hlc(5));
}

proptest! {
    /// Whatever breaks, the cursor follows only what the receiver has, and W only what it has
    /// everything for.
    #[test]
    fn the_cursor_never_passes_the_receiver(steps in prop::collection::vec(0u8..6, 1..200)) {
        let mut sender = Sender::new(Position(0), SenderLimits { batches: 3, bytes: 1000 });
        let mut stream: VecDeque<(Position, Option<Hlc>)> = VecDeque::new();
        let mut end = Position(0);
        let mut has = Position(0);
        let mut has_closed = Hlc(0);
        let mut saved = Position(0);
        for step in steps {
            match step {
                0 => end = end.next(),
                1 => sender.record_closed_timestamp(Hlc(end.0 * 10), end),
                2 => if let Some(after) = sender.next_read_position() {
                    let upto = Position((after.0 + 2).min(end.0));
                    let closed = sender.announceable_closed_timestamp(upto);
                    if upto > after || closed.is_some() {
                        sender.record_sent(upto, 10, closed);
                        stream.push_back((upto, closed));
                    }
                },
                3 => if let Some((upto, closed)) = stream.pop_front() {
                    has = has.max(upto);
                    has_closed = has_closed.max(closed.unwrap_or_default());
                    prop_assert!(has.0 * 10 >= has_closed.0);
                    sender.record_ack(has, has_closed);
                },
                4 => if let Some(cursor) = sender.unsaved_cursor() {
                    saved = cursor;
                    sender.record_saved_cursor(cursor);
                },
                _ => {
                    stream.clear();
                    sender.rewind();
                }
            }
            prop_assert!(sender.acked_position() <= has);
            prop_assert!(sender.acked_closed_timestamp() <= has_closed);
            prop_assert!(sender.saved_closed_timestamp() <= sender.acked_closed_timestamp());
            // The cursor of a new leader never lies below what is stable.
            prop_assert!(sender.saved_closed_timestamp().0 <= saved.0 * 10);
        }
    }
}
