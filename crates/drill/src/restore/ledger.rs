//! The clients' history of every item, reduced to the writes that can still determine its content.
//!
//! # Invariants
//!
//! - A write with an unknown outcome is kept forever, because it may take effect at any time after
//!   its start.
//! - A write is forgotten only if it cannot be the item's content at any later time.
//!
//! Tested by `restore/judge/tests.rs`.

use crate::workload::record::{CallStatus, ItemRequest, Key, Nanos, Record, Write};

/// A put or a delete of one item that was acknowledged or has an unknown outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Event {
    /// The content after the write; `None` for a delete.
    pub content: Option<Write>,
    /// When it was sent.
    pub started: Nanos,
    /// When it was acknowledged; [`Nanos::MAX`] if its outcome is unknown.
    pub ended: Nanos,
}

impl Event {
    /// The event of a call, or `None` for a read or a call that certainly had no effect.
    pub fn of(record: &Record) -> Option<Event> {
        let content = match record.request {
            ItemRequest::Get => return None,
            ItemRequest::Delete => None,
            ItemRequest::Put(new) | ItemRequest::PutIf { new, .. } => Some(new),
        };
        let ended = match record.status {
            CallStatus::Ok => record.ended,
            CallStatus::Unknown => Nanos::MAX,
            CallStatus::Refused | CallStatus::Failed => return None,
        };
        Some(Event { content, started: record.started, ended })
    }

    /// True if it was acknowledged.
    pub fn is_acknowledged(&self) -> bool {
        self.ended < Nanos::MAX
    }
}

/// The events of every item of the pool, in the order in which they were recorded.
pub struct Ledger {
    items: Vec<Vec<Event>>,
}

impl Ledger {
    /// A ledger for the given number of items, none of which exists yet.
    pub fn new(items: u32) -> Ledger {
        Ledger { items: vec![Vec::new(); usize::try_from(items).unwrap_or(usize::MAX)] }
    }

    /// The events of an item, or `None` for a key outside the pool.
    pub fn events(&self, key: Key) -> Option<&[Event]> {
        match key {
            Key::Pool(number) => self.items.get(usize::try_from(number).ok()?).map(Vec::as_slice),
            Key::Cold(_) | Key::Hot { .. } => None,
        }
    }

    /// Every item with its events.
    pub fn iter(&self) -> impl Iterator<Item = (Key, &[Event])> {
        (0..).map(Key::Pool).zip(self.items.iter().map(Vec::as_slice))
    }

    /// Records a call on an item.
    pub fn record(&mut self, record: &Record) {
        if let (Key::Pool(number), Some(event)) = (record.key, Event::of(record))
            && let Some(item) =
                usize::try_from(number).ok().and_then(|index| self.items.get_mut(index))
        {
            item.push(event);
        }
    }

    /// Discards the writes that were certainly superseded. No call may be in flight.
    pub fn discard_superseded(&mut self) {
        for item in &mut self.items {
            let last_began =
                item.iter().filter(|event| event.is_acknowledged()).map(|event| event.started);
            let Some(last_began) = last_began.max() else { continue };
            item.retain(|event| event.ended >= last_began);
        }
    }
}
