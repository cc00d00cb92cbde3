//! Reads a peer's frames and tracks how long it has been silent.
//!
//! # Invariants
//!
//! - Silence is measured in received bytes, not frames, because a large frame can take long on a
//!   slow link.
//! - Time during which this side was not reading, or the connection was dormant, does not count as silence.
//!
//! Tested by `tests/`.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::task::AtomicWaker;
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use tonic::Streaming;

use crate::incarnations::Fence;
use crate::proto::Frame;
use crate::simulated::MessageStream;

/// When a peer was last heard.
pub(crate) struct Heard {
    base: Instant,
    /// Milliseconds since `base`, plus one; 0 is never.
    at: AtomicU64,
    is_dormant: AtomicBool,
    /// By [`Half`].
    sleepers: [AtomicWaker; 2],
}

/// One of the two tasks that keep a connection's timers.
#[derive(Clone, Copy)]
pub(crate) enum Half {
    Reader,
    Writer,
}

impl Heard {
    /// Nothing was heard yet.
    pub(crate) fn new() -> Arc<Heard> {
        let (at, is_dormant, sleepers) = Default::default();
        Arc::new(Heard { base: Instant::now(), at, is_dormant, sleepers })
    }

    pub(crate) fn is_dormant(&self) -> bool {
        self.is_dormant.load(Ordering::Acquire)
    }

    /// Stops or resumes this side's keepalives, and its measurement of the peer's silence.
    pub(crate) fn set_dormant(&self, is_dormant: bool) {
        if self.is_dormant() == is_dormant {
            return;
        }
        self.note();
        self.is_dormant.store(is_dormant, Ordering::Release);
        self.sleepers.iter().for_each(AtomicWaker::wake);
    }

    pub(crate) fn poll_awake(&self, half: Half, cx: &Context<'_>) -> Poll<()> {
        if !self.is_dormant() {
            return Poll::Ready(());
        }
        self.sleepers[half as usize].register(cx.waker());
        if self.is_dormant() { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Something was heard now.
    pub(super) fn note(&self) {
        let since = self.base.elapsed().as_millis();
        self.at.store(u64::try_from(since).unwrap_or(u64::MAX - 1) + 1, Ordering::Relaxed);
    }

    /// When something was heard; `None` if never.
    fn last(&self) -> Option<Instant> {
        let at = self.at.load(Ordering::Relaxed).checked_sub(1)?;
        Some(self.base + Duration::from_millis(at))
    }

    /// How long ago something was heard; `None` if never.
    pub(crate) fn ago(&self) -> Option<Duration> {
        Some(self.last()?.elapsed())
    }
}

/// A stream that notes when bytes come in.
pub(crate) struct HeardIo<T> {
    io: T,
    heard: Arc<Heard>,
}

impl<T> HeardIo<T> {
    /// Notes what comes in on a stream.
    pub(crate) fn new(io: T, heard: Arc<Heard>) -> HeardIo<T> {
        HeardIo { io, heard }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for HeardIo<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, buf);
        if buf.filled().len() > before {
            self.heard.note();
        }
        read
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for HeardIo<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// The frames that arrive on a connection.
pub(crate) enum Inbound {
    Grpc(Box<Streaming<Frame>>),
    /// It has no socket to observe, so each frame is noted as heard when it is read.
    Simulated(MessageStream, Arc<Heard>),
}

impl Inbound {
    /// The next frame, or why there will be none. May be dropped and called again.
    pub(crate) async fn next(&mut self) -> Result<Frame, String> {
        let frame = match self {
            Inbound::Grpc(frames) => frames.message().await.map_err(|e| e.message().to_owned())?,
            Inbound::Simulated(messages, heard) => {
                let message = messages.next().await.inspect(|_| heard.note());
                message.map(Frame::decode).transpose().map_err(|e| e.to_string())?
            }
        };
        frame.ok_or_else(|| "the peer closed the connection".to_owned())
    }
}

/// What a peer says on one stream.
pub(crate) struct FrameReader {
    inbound: Inbound,
    heard: Arc<Heard>,
    silence_max: Duration,
    fence: Fence,
    /// Moved only when it rings, so that a frame costs no timer.
    alarm: Pin<Box<Sleep>>,
}

impl FrameReader {
    /// Listens to a stream of a connection whose bytes are noted in `heard`.
    pub(crate) fn new(
        inbound: Inbound,
        heard: Arc<Heard>,
        silence_max: Duration,
        fence: Fence,
    ) -> FrameReader {
        FrameReader { inbound, heard, silence_max, fence, alarm: Box::pin(sleep(silence_max)) }
    }

    pub(crate) fn heard(&self) -> &Arc<Heard> {
        &self.heard
    }

    /// The next frame, or why there will be none. May be dropped and called again.
    pub(crate) async fn next(&mut self) -> Result<Frame, String> {
        let begin = Instant::now();
        loop {
            let alarm = poll_fn(|cx| {
                ready!(self.heard.poll_awake(Half::Reader, cx));
                self.alarm.as_mut().poll(cx)
            });
            tokio::select! {
                // A process that stood still reads what came meanwhile before it calls it silence.
                biased;
                frame = self.inbound.next() => {
                    let mut frame = frame?;
                    return self.fence.check(&mut frame).map(|()| frame);
                }
                () = alarm => {
                    let last = self.heard.last().map_or(begin, |last| last.max(begin));
                    if last + self.silence_max <= self.alarm.deadline() {
                        return Err(format!("nothing received for {:?}", self.silence_max));
                    }
                    self.alarm.as_mut().reset(last + self.silence_max);
                }
            }
        }
    }
}
