//! Messages between nodes: long-lived tonic streams, three per node pair and direction of dialling.
//!
//! Payloads are opaque bytes of a [`Kind`]; the crates that own a kind encode them. [`Peers`] calls
//! other nodes, [`serve`] passes their calls to a [`Handler`]. Snapshots use separate connections
//! ([`Peers::transfer`]).
//!
//! # Invariants
//!
//! - A call that fails with [`CallError::NotSent`] was never written to a socket. A call that was
//!   written but got no response fails with [`CallError::Unknown`]. Nothing is ever sent twice.
//! - Every queue is bounded in messages and in bytes. A message that does not fit waits briefly and
//!   then fails.
//! - Nodes of different releases use the newest protocol version that both support.
//! - No message is accepted from or by a superseded incarnation of a node.
//! - Types generated from the proto stay in this crate.
//! - If TLS is required, only a refusal is ever sent without it.
//! - While the [`Switch`] is on, nothing is read, written, accepted, dialled or closed.
//! - [`FaultRules`] cut, delay or limit traffic on open and new connections alike, and never reorder it.
//! - Injected delay between regions adds latency but never reduces bandwidth.
//!
//! Tested by `tests/` on loopback sockets.

mod client;
mod config;
mod connection;
mod handshake;
mod incarnations;
mod injection;
mod kind;
mod legacy;
mod meter;
mod payload;
mod poison;
#[rustfmt::skip]
mod proto;
mod protocol;
mod secret;
mod server;
mod simulated;
mod starts;
mod transfer;

#[cfg(test)]
mod tests;

pub use client::link::{LinkState, PeerAddress};
pub use client::peers::Peers;
pub use config::{ClusterId, Delays, Identity, PeerConfig, Timing};
pub use connection::accept::Acceptor;
pub use incarnations::{IncarnationTable, Superseded};
pub use injection::delay::DelayLine;
pub use injection::delayed_io::DelayedIo;
pub use injection::faults::{Bandwidth, Effect, FaultRules, Impairment};
pub use injection::switch::{Switch, SwitchedIo};
pub use kind::{CallError, Kind};
pub use meridian_client::Secret;
pub use meridian_client::tls::Encryption;
pub use payload::Payload;
pub use protocol::PROTOCOL_OF_LEVEL_6;
pub use server::serve::{Handler, Listener, PeerServer, serve};
pub use simulated::{Duplex, MessageSink, MessageStream, SimulatedNetwork};
pub use starts::{StartMark, Starts};
pub use transfer::{Chunks, TransferError};
