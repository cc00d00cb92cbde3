//! The records of a load: one compact record for each call, timed on one monotonic clock.
//!
//! # Invariants
//!
//! - Each value is written at most once, and its client and sequence number identify the write.
//! - A cold key is written once, a hot key by only one client, and a pool key by all clients.
//!
//! Tested below: keys and values round-trip through their texts.

use std::fmt;
use std::str::FromStr;
use std::time::Instant;

use meridian_checker::{Call, Operation, Reply, Value};

/// Nanoseconds since the drill began.
pub type Nanos = u64;

/// Converts a duration to nanoseconds, saturating at the maximum.
pub fn nanos(duration: std::time::Duration) -> Nanos {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// The monotonic clock on which all times of a drill are measured.
#[derive(Debug, Clone, Copy)]
pub struct Clock(Instant);

impl Clock {
    /// Starts at zero now.
    pub fn start() -> Clock {
        Clock(Instant::now())
    }

    pub fn now(&self) -> Nanos {
        nanos(self.0.elapsed())
    }

    /// A past time on this clock, in milliseconds since the Unix epoch on this host's wall clock.
    pub fn unix_ms(&self, time: Nanos) -> u64 {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        nanos(now).saturating_sub(self.now().saturating_sub(time)) / 1_000_000
    }

    /// The instant of a time on this clock.
    pub fn instant(&self, time: Nanos) -> Instant {
        self.0 + std::time::Duration::from_nanos(time)
    }
}

/// The identity of a write, which is also the value that it stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Write {
    pub client: u16,
    /// The number of the write among the client's, from 1.
    pub sequence: u32,
}

impl Write {
    /// The value as the checker sees it.
    pub fn value(self) -> Value {
        Value((u64::from(self.client) << 32) | u64::from(self.sequence))
    }
}

impl fmt::Display for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.client, self.sequence)
    }
}

impl FromStr for Write {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Write> {
        let parts =
            text.split_once(':').ok_or_else(|| anyhow::anyhow!("{text} is not a write id"))?;
        Ok(Write { client: parts.0.parse()?, sequence: parts.1.parse()? })
    }
}

/// A key of the drill's table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// Written once, by this write.
    Cold(Write),
    /// Written repeatedly by one client.
    Hot {
        client: u16,
        /// The index among that client's hot keys.
        slot: u16,
    },
    /// Written by every client.
    Pool(u32),
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Key::Cold(write) => write!(f, "c{write}"),
            Key::Hot { client, slot } => write!(f, "h{client}:{slot}"),
            Key::Pool(number) => write!(f, "p{number}"),
        }
    }
}

impl FromStr for Key {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Key> {
        if let Some(rest) = text.strip_prefix('c') {
            return Ok(Key::Cold(rest.parse()?));
        }
        if let Some((client, slot)) = text.strip_prefix('h').and_then(|rest| rest.split_once(':')) {
            return Ok(Key::Hot { client: client.parse()?, slot: slot.parse()? });
        }
        match text.strip_prefix('p') {
            Some(number) => Ok(Key::Pool(number.parse()?)),
            None => anyhow::bail!("{text} is not a key of a drill"),
        }
    }
}

/// The operation that a call requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ItemRequest {
    /// A strongly consistent read.
    Get,
    Put(Write),
    Delete,
    /// A put on the condition that the key still has its last known content.
    PutIf {
        /// The content that the condition requires.
        expected: Option<Write>,
        /// The content after the put.
        new: Write,
    },
}

/// How a call ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallStatus {
    Ok,
    /// The condition failed. The call still counts as served.
    Refused,
    /// The call certainly had no effect.
    Failed,
    Unknown,
}

/// The content that a response reported: the result of a read, or the old content before a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReportedContent {
    /// The response did not include the content.
    Unreported,
    Content(Option<Write>),
}

/// The result of a call.
#[derive(Debug, Clone, Copy)]
pub struct CallResult {
    pub status: CallStatus,
    pub seen: ReportedContent,
    /// See [`Record::region`].
    pub region: Option<u8>,
}

impl From<CallStatus> for CallResult {
    fn from(status: CallStatus) -> CallResult {
        CallResult { status, seen: ReportedContent::Unreported, region: None }
    }
}

/// A call that has started. The fields are those of its [`Record`].
#[derive(Debug, Clone, Copy)]
pub struct PendingCall {
    pub client: u16,
    pub key: Key,
    pub request: ItemRequest,
    pub intended: Nanos,
    pub started: Nanos,
}

impl PendingCall {
    /// A call that follows no schedule, so that its latency counts from `started`.
    pub fn unscheduled(client: u16, key: Key, request: ItemRequest, started: Nanos) -> PendingCall {
        PendingCall { client, key, request, intended: started, started }
    }

    pub fn complete(self, result: CallResult, ended: Nanos) -> Record {
        let PendingCall { client, key, request, intended, started } = self;
        let CallResult { status, seen, region } = result;
        Record { client, key, request, status, seen, intended, started, ended, region }
    }
}

/// A completed call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record {
    pub client: u16,
    pub key: Key,
    pub request: ItemRequest,
    pub status: CallStatus,
    pub seen: ReportedContent,
    /// The time at which the call was scheduled to start.
    pub intended: Nanos,
    pub started: Nanos,
    pub ended: Nanos,
    /// The index in the cluster file of the region that responded, if the response names it.
    pub region: Option<u8>,
}

impl Record {
    /// True if the call succeeded or failed only its condition.
    pub fn is_served(&self) -> bool {
        match self.status {
            CallStatus::Ok | CallStatus::Refused => true,
            CallStatus::Failed | CallStatus::Unknown => false,
        }
    }

    /// From the intended start to the end.
    pub fn latency(&self) -> Nanos {
        self.ended.saturating_sub(self.intended)
    }

    /// The write that the call attempted, if it was a put.
    pub fn write(&self) -> Option<Write> {
        match self.request {
            ItemRequest::Get | ItemRequest::Delete => None,
            ItemRequest::Put(new) | ItemRequest::PutIf { new, .. } => Some(new),
        }
    }

    /// The write, if it was acknowledged.
    pub fn acknowledged_write(&self) -> Option<Write> {
        match self.status {
            CallStatus::Ok => self.write(),
            CallStatus::Refused | CallStatus::Failed | CallStatus::Unknown => None,
        }
    }

    /// The call as the checker sees it.
    pub fn operation(&self) -> Operation {
        let call = match self.request {
            ItemRequest::Get => Call::Get,
            ItemRequest::Put(new) => Call::Put(Some(new.value())),
            ItemRequest::Delete => Call::Put(None),
            ItemRequest::PutIf { expected, new } => {
                Call::PutIf { expected: expected.map(Write::value), new: Some(new.value()) }
            }
        };
        let content = match self.seen {
            ReportedContent::Unreported => None,
            ReportedContent::Content(content) => Some(content.map(Write::value)),
        };
        let reply = match (self.status, self.request, content) {
            (CallStatus::Ok, ItemRequest::Get, Some(content)) => Reply::Got(content),
            (CallStatus::Ok, ItemRequest::Get, None) | (CallStatus::Unknown, ..) => Reply::Unknown,
            (
                CallStatus::Ok,
                ItemRequest::Put(_) | ItemRequest::Delete | ItemRequest::PutIf { .. },
                _,
            ) => Reply::Done,
            (CallStatus::Refused, _, content) => Reply::Refused(content),
            (CallStatus::Failed, ..) => Reply::Failed,
        };
        Operation {
            client: u32::from(self.client),
            call,
            reply,
            invoked: self.started,
            completed: self.ended,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_writes_round_trip() {
        let write = Write { client: 7, sequence: 123_456 };
        assert_eq!(write.to_string().parse::<Write>().unwrap(), write);
        for key in [Key::Cold(write), Key::Hot { client: 3, slot: 1 }, Key::Pool(99)] {
            assert_eq!(key.to_string().parse::<Key>().unwrap(), key);
        }
        for bad in ["", "x1", "c1", "h1", "p", "c1:x", "lag"] {
            assert!(bad.parse::<Key>().is_err(), "{bad}");
        }
    }

    #[test]
    fn values_are_unique_to_client_and_sequence() {
        let one = Write { client: 1, sequence: 2 }.value();
        let other = Write { client: 2, sequence: 1 }.value();
        assert_ne!(one, other);
    }
}
