//! The Raft state machine of a control group.
//!
//! The whole state is in memory. The engine holds it as of the last persist, and the log holds the
//! later changes, because it is purged only up to a persist.
//!
//! # Invariants
//!
//! - Readers always see a complete state as of some applied entry.
//! - A command that cannot be decoded stops the replica: skipping it would make replicas differ permanently.

use bytes::Bytes;
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_varint};
use meridian_base::{GroupId, LogIndex};
use meridian_control::{Stored, global, region};
use meridian_raft::machine::{Applied, Committed, Content, MachineError, StateMachine};
use meridian_raft::snapshot::Chunks;
use meridian_storage::{Batch, Engine};
use std::sync::Arc;
use tokio::sync::watch;

const FORMAT: u8 = 1;
/// Tag of the engine keys of control states; partitions use higher ones.
const CONTROL: u8 = 0x00;

/// The replicated state of a control group.
pub trait ControlState: Stored + Clone + Send + Sync + 'static {
    /// The state before the first command.
    fn fresh() -> Self;

    /// Applies an encoded command, and returns the encoded result.
    fn apply_encoded(&mut self, index: LogIndex, command: &[u8]) -> Result<Vec<u8>, DecodeError>;
}

impl ControlState for global::GlobalState {
    fn fresh() -> Self {
        global::GlobalState::new()
    }

    fn apply_encoded(&mut self, index: LogIndex, command: &[u8]) -> Result<Vec<u8>, DecodeError> {
        Ok(self.apply(index, &global::Command::decode(command)?).encode())
    }
}

impl ControlState for region::RegionState {
    fn fresh() -> Self {
        region::RegionState::new()
    }

    fn apply_encoded(&mut self, index: LogIndex, command: &[u8]) -> Result<Vec<u8>, DecodeError> {
        Ok(self.apply(index, &region::Command::decode(command)?).encode())
    }
}

/// Checks a command that another node wants proposed: once committed, an undecodable one would stop every replica.
pub fn check_command(group: GroupId, command: &[u8]) -> Result<(), DecodeError> {
    match group {
        GroupId::Region => region::Command::decode(command).map(drop),
        GroupId::Global(_) => global::Command::decode(command).map(drop),
        GroupId::Partition(_) => Err(DecodeError::Unknown("control group")),
    }
}

/// The state machine of a control group.
pub struct ControlMachine<S> {
    group: GroupId,
    engine: Arc<dyn Engine>,
    state: S,
    applied: Applied,
    published: StateSender<S>,
}

/// The channel on which the state of a control group is published.
pub type StateSender<S> = Arc<watch::Sender<Arc<S>>>;

/// The engine key of a control group's state.
fn state_key(group: GroupId) -> Vec<u8> {
    let mut key = vec![CONTROL];
    key.extend_from_slice(&group.to_u64().to_be_bytes());
    key
}

fn encode<S: ControlState>(state: &S, applied: &Applied) -> Vec<u8> {
    let mut out = vec![FORMAT, u8::from(applied.at.is_some())];
    let (term, index) = applied.at.unwrap_or_default();
    put_varint(&mut out, term);
    put_varint(&mut out, index.0);
    put_bytes(&mut out, &applied.members);
    put_bytes(&mut out, &state.encode());
    let crc = crc32fast::hash(&out);
    out.extend_from_slice(&crc.to_be_bytes());
    out
}

fn decode<S: ControlState>(bytes: &[u8]) -> Result<(S, Applied), DecodeError> {
    let (body, crc) = bytes.split_last_chunk::<4>().ok_or(DecodeError::Short)?;
    if crc32fast::hash(body) != u32::from_be_bytes(*crc) {
        return Err(DecodeError::Unknown("checksum"));
    }
    let mut reader = Reader::new(body);
    if reader.u8()? != FORMAT {
        return Err(DecodeError::Unknown("format"));
    }
    let has_applied = reader.u8()? == 1;
    let at = (reader.varint()?, LogIndex(reader.varint()?));
    let members = reader.bytes()?.to_vec();
    let state = S::decode(reader.bytes()?)?;
    reader.end()?;
    Ok((state, Applied { at: has_applied.then_some(at), members }))
}

fn machine_error(error: impl ToString) -> MachineError {
    MachineError(error.to_string())
}

/// Deletes the state of a control group that was replaced.
pub fn delete_state(group: GroupId, engine: &dyn Engine) -> Result<(), MachineError> {
    let mut batch = Batch::new();
    batch.delete(state_key(group));
    engine.write(batch).map_err(machine_error)
}

impl<S: ControlState> ControlMachine<S> {
    /// Opens the state that the engine holds, and also returns a receiver of its changes.
    pub fn open(
        group: GroupId,
        engine: Arc<dyn Engine>,
    ) -> Result<(Self, watch::Receiver<Arc<S>>), MachineError> {
        let (state, applied) = match engine.get(&state_key(group)).map_err(machine_error)? {
            Some(bytes) => decode(&bytes).map_err(machine_error)?,
            None => (S::fresh(), Applied::default()),
        };
        let published = Arc::new(watch::Sender::new(Arc::new(state.clone())));
        let watcher = published.subscribe();
        Ok((ControlMachine { group, engine, state, applied, published }, watcher))
    }

    /// Starts a group with the state of the group that it replaces, and publishes it on the same channel. The state is
    /// durable when this returns.
    pub fn begin(
        group: GroupId,
        engine: Arc<dyn Engine>,
        state: S,
        published: StateSender<S>,
    ) -> Result<Self, MachineError> {
        let machine =
            ControlMachine { group, engine, state, applied: Applied::default(), published };
        machine.persist()()?;
        Ok(machine)
    }

    /// Returns a closure that encodes the current state, so that a large state does not delay the following commands.
    fn encoder(&self) -> impl FnOnce() -> Vec<u8> + Send + use<S> {
        let state = self.state.clone();
        let applied = self.applied.clone();
        move || encode(&state, &applied)
    }

    /// The channel on which the state is published.
    pub fn state_sender(&self) -> StateSender<S> {
        Arc::clone(&self.published)
    }

    /// Publishes the current state.
    pub fn publish_state(&self) {
        self.published.send_replace(Arc::new(self.state.clone()));
    }
}

impl<S: ControlState> StateMachine for ControlMachine<S> {
    fn applied(&self) -> Applied {
        self.applied.clone()
    }

    fn apply(&mut self, entries: &[Committed]) -> Result<Vec<Vec<u8>>, MachineError> {
        let mut responses = Vec::with_capacity(entries.len());
        for entry in entries {
            debug_assert!(
                self.applied.at.is_none_or(|(_, index)| index < entry.index),
                "a control group applied an entry twice or out of order"
            );
            let undecodable = |error: DecodeError| {
                machine_error(format!(
                    "the command at log index {} cannot be decoded ({error}); if a newer version proposed it, \
                     upgrade this node",
                    entry.index
                ))
            };
            responses.push(match &entry.content {
                Content::Command(command) => {
                    self.state.apply_encoded(entry.index, command).map_err(undecodable)?
                }
                Content::Blank | Content::Members(_) => Vec::new(),
            });
            self.applied.advance(entry);
        }
        self.publish_state();
        Ok(responses)
    }

    fn persist(&self) -> Box<dyn FnOnce() -> Result<(), MachineError> + Send> {
        let key = state_key(self.group);
        let engine = Arc::clone(&self.engine);
        let encode = self.encoder();
        Box::new(move || {
            let mut batch = Batch::new();
            batch.put(key, encode());
            engine.write(batch).map_err(machine_error)?;
            engine.persist().map_err(machine_error)
        })
    }

    fn chunks(&self) -> Result<Chunks, MachineError> {
        let encode = self.encoder();
        Ok(Box::new(std::iter::once_with(|| Ok(Bytes::from(encode())))))
    }

    fn install(&mut self, chunks: Chunks, _applied: &Applied) -> Result<(), MachineError> {
        let mut bytes = Vec::new();
        for chunk in chunks {
            bytes.extend_from_slice(&chunk.map_err(machine_error)?);
        }
        (self.state, self.applied) = decode(&bytes).map_err(machine_error)?;
        self.publish_state();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_storage::MemoryEngine;

    /// Nodes of different releases exchange snapshots, so the sample never changes.
    #[test]
    fn a_snapshot_matches_its_sample() {
        let state = region::RegionState::new();
        let applied = Applied { at: Some((2, LogIndex(40))), members: b"members".to_vec() };
        let bytes = encode(&state, &applied);
        let lines = format!("{}\n", bytes.escape_ascii());
        let recorded =
            include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/samples/control-snapshot.v1.txt"));
        assert!(
            recorded == lines,
            "control-snapshot.v1.txt differs; the messages are now:\n{lines}"
        );
        assert_eq!(decode(&bytes), Ok((state, applied)));
    }

    #[test]
    fn an_undecodable_command_stops_the_replica_and_is_not_counted_as_applied() {
        let engine = Arc::new(MemoryEngine::volatile());
        let (mut machine, _) =
            ControlMachine::<region::RegionState>::open(GroupId::Region, engine).unwrap();
        let unknown = Content::Command(Bytes::from_static(b"\x01{\"FromTheFuture\":{}}"));
        let entries = [(1, Content::Blank), (2, unknown)].map(|(index, content)| Committed {
            index: LogIndex(index),
            term: 1,
            content,
        });
        let error = machine.apply(&entries).unwrap_err();
        assert!(error.0.contains("log index 2") && error.0.contains("upgrade"), "{error}");
        assert_eq!(machine.applied().at, Some((1, LogIndex(1))));
    }
}
