//! Bulk transfers: one header, many chunks and one response, on a separate connection.
//!
//! # Invariants
//!
//! - The sender runs ahead of the receiver by a flow-control window and the delay line, no more.
//! - A receiver sees the end of the chunks only if the sender sent all of them; anything else is
//!   an error.
//!
//! Tested by `tests/transfers.rs`.

use std::pin::Pin;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use thiserror::Error;

use crate::client::session::check_size;
use crate::config::PAYLOAD_BYTES_MAX;
use crate::connection::dial::Dialled;
use crate::connection::frame_reader::FrameReader;
use crate::connection::keepalive::Keepalives;
use crate::connection::outbound;
use crate::meter::{Direction, Meter};
use crate::proto::{Frame, Part, PartStep};
use crate::{CallError, Kind, Timing};

/// Why the chunks of a transfer ended early.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TransferError {
    /// The sender aborted the transfer, for this reason.
    #[error("the sender aborted the transfer: {0}")]
    Aborted(String),
    /// The connection broke, or the sender was silent for too long.
    #[error("the transfer failed: {0}")]
    Broken(String),
}

/// A frame with a part of a transfer.
pub(crate) fn part(step: PartStep, kind: Option<Kind>, payload: Bytes) -> Frame {
    let kind = kind.map_or(0, Kind::to_wire);
    Frame { part: Some(Part { step: step.into(), kind, payload }), ..Frame::default() }
}

/// Sends a transfer and waits for its response.
pub(crate) async fn send<S>(
    dialled: Dialled,
    kind: Kind,
    header: Bytes,
    chunks: S,
    timing: &Timing,
    meter: Meter,
) -> Result<Bytes, CallError>
where
    S: Stream<Item = Result<Bytes, String>> + Send + 'static,
{
    check_size(&header)?;
    if dialled.path.faults.drops(kind, &header) {
        tokio::time::sleep(timing.silence_max).await;
        return Err(CallError::Unknown);
    }
    let frames = frames(kind, header, chunks, meter);
    let keepalives = Keepalives::new(timing.keepalive, dialled.frame_reader.activity());
    let body = outbound::body(
        frames,
        keepalives,
        dialled.delay,
        dialled.path,
        &dialled.peer.incarnation_check,
    );
    // If the receiver is gone, the connection is broken, which the next read detects.
    let _ = dialled.body.send(body);
    let mut frame_reader = dialled.frame_reader;
    let _guard = dialled.guard;
    loop {
        match frame_reader.next().await {
            Ok(frame) => {
                if let Some(result) = frame.part.and_then(outcome) {
                    return result;
                }
            }
            Err(_) => return Err(CallError::Unknown),
        }
    }
}

/// Returns the result of the transfer, if this part is the receiver's response.
fn outcome(part: Part) -> Option<Result<Bytes, CallError>> {
    match part.step() {
        PartStep::Answer => Some(Ok(part.payload)),
        PartStep::Refusal => {
            let reason = String::from_utf8_lossy(&part.payload).into_owned();
            Some(Err(CallError::Refused(reason)))
        }
        PartStep::Unspecified
        | PartStep::Start
        | PartStep::Chunk
        | PartStep::End
        | PartStep::Abort => None,
    }
}

/// The frames of a transfer: its start, its chunks, and an end or abort.
fn frames<S>(
    kind: Kind,
    header: Bytes,
    chunks: S,
    meter: Meter,
) -> Pin<Box<dyn Stream<Item = Frame> + Send>>
where
    S: Stream<Item = Result<Bytes, String>> + Send + 'static,
{
    let start = stream::iter([part(PartStep::Start, Some(kind), header)]);
    let end = stream::iter([Ok(None)]);
    let rest =
        chunks.map(|chunk| chunk.map(Some)).chain(end).scan(false, move |is_aborted, chunk| {
            let frame = (!*is_aborted).then(|| match chunk {
                Ok(Some(chunk)) if chunk.len() <= PAYLOAD_BYTES_MAX => {
                    meter.chunk(kind, Direction::Sent, chunk.len());
                    part(PartStep::Chunk, None, chunk)
                }
                Ok(None) => part(PartStep::End, None, Bytes::new()),
                Ok(Some(chunk)) => {
                    *is_aborted = true;
                    let reason = format!(
                        "a chunk of {} bytes exceeds the limit of {PAYLOAD_BYTES_MAX}",
                        chunk.len()
                    );
                    part(PartStep::Abort, None, Bytes::from(reason))
                }
                Err(reason) => {
                    *is_aborted = true;
                    part(PartStep::Abort, None, Bytes::from(reason))
                }
            });
            std::future::ready(frame)
        });
    Box::pin(start.chain(rest))
}

/// The chunks of a transfer as its receiver reads them. Reading slowly slows the sender down.
pub struct Chunks {
    /// `None` once the end or an error was seen.
    frame_reader: Option<FrameReader>,
    kind: Kind,
    meter: Meter,
}

impl Chunks {
    /// Reads the start of a transfer: its kind, its header and what follows.
    pub(crate) async fn start(
        mut frame_reader: FrameReader,
        meter: Meter,
    ) -> Result<(Bytes, Chunks), TransferError> {
        let part = next_part(&mut frame_reader).await?;
        let kind = Kind::from_wire(part.kind);
        match (part.step(), kind) {
            (PartStep::Start, Some(kind)) => {
                Ok((part.payload, Chunks { frame_reader: Some(frame_reader), kind, meter }))
            }
            (PartStep::Start, None) => {
                Err(TransferError::Broken(format!("unknown kind {}", part.kind)))
            }
            (step, _) => Err(TransferError::Broken(format!("it starts with {step:?}"))),
        }
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the next chunk, or `None` once all chunks have been received.
    pub async fn next(&mut self) -> Option<Result<Bytes, TransferError>> {
        let frame_reader = self.frame_reader.as_mut()?;
        let next = match next_part(frame_reader).await {
            Ok(part) => match part.step() {
                PartStep::Chunk => {
                    self.meter.chunk(self.kind, Direction::Received, part.payload.len());
                    return Some(Ok(part.payload));
                }
                PartStep::End => None,
                PartStep::Abort => Some(Err(TransferError::Aborted(
                    String::from_utf8_lossy(&part.payload).into_owned(),
                ))),
                step @ (PartStep::Unspecified
                | PartStep::Start
                | PartStep::Answer
                | PartStep::Refusal) => {
                    Some(Err(TransferError::Broken(format!("{step:?} among the chunks"))))
                }
            },
            Err(error) => Some(Err(error)),
        };
        self.frame_reader = None;
        next
    }
}

/// Returns the next part of a transfer, skipping keepalives.
async fn next_part(frame_reader: &mut FrameReader) -> Result<Part, TransferError> {
    loop {
        match frame_reader.next().await {
            Ok(Frame { part: Some(part), .. }) => return Ok(part),
            Ok(_) => {}
            Err(reason) => return Err(TransferError::Broken(reason)),
        }
    }
}
