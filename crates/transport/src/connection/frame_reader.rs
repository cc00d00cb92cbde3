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

use crate::incarnations::IncarnationCheck;
use crate::proto::Frame;
use crate::simulated::MessageStream;

/// When a connection last received data, and whether it is dormant.
pub(crate) struct Activity {
    base: Instant,
    /// Milliseconds since `base`, plus one; 0 is never.
    last_ms: AtomicU64,
    is_dormant: AtomicBool,
    /// Indexed by [`Half`].
    wakers: [AtomicWaker; 2],
}

/// One of the two tasks that keep a connection's timers.
#[derive(Clone, Copy)]
pub(crate) enum Half {
    Reader,
    Writer,
}

impl Activity {
    pub(crate) fn new() -> Arc<Activity> {
        Arc::new(Activity {
            base: Instant::now(),
            last_ms: AtomicU64::new(0),
            is_dormant: AtomicBool::new(false),
            wakers: Default::default(),
        })
    }

    pub(crate) fn is_dormant(&self) -> bool {
        self.is_dormant.load(Ordering::Acquire)
    }

    /// Stops or resumes this side's keepalives, and its measurement of the peer's silence.
    pub(crate) fn set_dormant(&self, is_dormant: bool) {
        if self.is_dormant() == is_dormant {
            return;
        }
        self.record();
        self.is_dormant.store(is_dormant, Ordering::Release);
        self.wakers.iter().for_each(AtomicWaker::wake);
    }

    pub(crate) fn poll_awake(&self, half: Half, cx: &Context<'_>) -> Poll<()> {
        if !self.is_dormant() {
            return Poll::Ready(());
        }
        self.wakers[half as usize].register(cx.waker());
        if self.is_dormant() { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Records that data has just arrived.
    pub(super) fn record(&self) {
        let since = self.base.elapsed().as_millis();
        self.last_ms.store(u64::try_from(since).unwrap_or(u64::MAX - 1) + 1, Ordering::Relaxed);
    }

    /// When data last arrived; `None` if none ever did.
    fn last(&self) -> Option<Instant> {
        let last_ms = self.last_ms.load(Ordering::Relaxed).checked_sub(1)?;
        Some(self.base + Duration::from_millis(last_ms))
    }

    /// The time since data last arrived; `None` if none ever did.
    pub(crate) fn silence(&self) -> Option<Duration> {
        Some(self.last()?.elapsed())
    }
}

/// A stream that records when bytes arrive.
pub(crate) struct ActivityIo<T> {
    io: T,
    activity: Arc<Activity>,
}

impl<T> ActivityIo<T> {
    pub(crate) fn new(io: T, activity: Arc<Activity>) -> ActivityIo<T> {
        ActivityIo { io, activity }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for ActivityIo<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, buf);
        if buf.filled().len() > before {
            self.activity.record();
        }
        read
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for ActivityIo<T> {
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
    /// There is no socket to observe, so the activity is recorded when a frame is read.
    Simulated(MessageStream, Arc<Activity>),
}

impl Inbound {
    /// Returns the next frame, or the reason why the stream has ended. It is cancellation-safe.
    pub(crate) async fn next(&mut self) -> Result<Frame, String> {
        let frame = match self {
            Inbound::Grpc(frames) => frames.message().await.map_err(|e| e.message().to_owned())?,
            Inbound::Simulated(messages, activity) => {
                let message = messages.next().await.inspect(|_| activity.record());
                message.map(Frame::decode).transpose().map_err(|e| e.to_string())?
            }
        };
        frame.ok_or_else(|| "the peer closed the connection".to_owned())
    }
}

/// Reads the frames of one stream, and fails if the peer stays silent for too long.
pub(crate) struct FrameReader {
    inbound: Inbound,
    activity: Arc<Activity>,
    silence_max: Duration,
    incarnation_check: IncarnationCheck,
    /// Reset only when it fires, so that a frame costs no timer operation.
    timer: Pin<Box<Sleep>>,
}

impl FrameReader {
    /// `activity` must be the one in which the connection records its received bytes.
    pub(crate) fn new(
        inbound: Inbound,
        activity: Arc<Activity>,
        silence_max: Duration,
        incarnation_check: IncarnationCheck,
    ) -> FrameReader {
        FrameReader {
            inbound,
            activity,
            silence_max,
            incarnation_check,
            timer: Box::pin(sleep(silence_max)),
        }
    }

    pub(crate) fn activity(&self) -> &Arc<Activity> {
        &self.activity
    }

    /// Returns the next frame, or the reason why the stream has ended. It is cancellation-safe.
    pub(crate) async fn next(&mut self) -> Result<Frame, String> {
        let begin = Instant::now();
        loop {
            let timer = poll_fn(|cx| {
                ready!(self.activity.poll_awake(Half::Reader, cx));
                self.timer.as_mut().poll(cx)
            });
            tokio::select! {
                // Reading comes first, so that a process that was paused does not mistake its own pause for the peer's
                // silence.
                biased;
                frame = self.inbound.next() => {
                    let mut frame = frame?;
                    return self.incarnation_check.check(&mut frame).map(|()| frame);
                }
                () = timer => {
                    let last = self.activity.last().map_or(begin, |last| last.max(begin));
                    if last + self.silence_max <= self.timer.deadline() {
                        return Err(format!("nothing received for {:?}", self.silence_max));
                    }
                    self.timer.as_mut().reset(last + self.silence_max);
                }
            }
        }
    }
}
