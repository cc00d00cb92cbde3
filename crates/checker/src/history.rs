//! The operations that clients observed on one key.

/// A value as the clients wrote it. Drills write each value at most once, which keeps checking
/// fast; repeated values are allowed and only cost time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Value(pub u64);

/// The content of one key: a value, or absent.
pub type State = Option<Value>;

/// A client's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    /// A strongly consistent read.
    Get,
    /// An unconditional write; `None` deletes.
    Put(State),
    /// A write on the condition that the key holds `expected`.
    PutIf {
        /// The state that the key must have.
        expected: State,
        /// The state to write.
        new: State,
    },
}

/// How a call ended, as its client saw it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reply {
    /// A read returned this state.
    Got(State),
    /// A write was acknowledged.
    Done,
    /// The condition failed. The field is the key's state, if the response included it.
    Refused(Option<State>),
    /// The call certainly had no effect, and observed nothing.
    Failed,
    /// There was no response, or an inconclusive one. The call may still take effect.
    Unknown,
}

/// One call with its interval on the client's monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Operation {
    /// The caller, used only in messages.
    pub client: u32,
    pub call: Call,
    pub reply: Reply,
    /// When the call was sent, in nanoseconds.
    pub invoked: u64,
    /// When the response arrived, in nanoseconds; meaningless when the reply is unknown.
    pub completed: u64,
}

impl Operation {
    /// The state that the call writes, if it may have taken effect.
    pub fn written(&self) -> Option<State> {
        let new = match self.call {
            Call::Get => return None,
            Call::Put(new) | Call::PutIf { new, .. } => new,
        };
        match self.reply {
            Reply::Done | Reply::Unknown => Some(new),
            Reply::Got(_) | Reply::Refused(_) | Reply::Failed => None,
        }
    }

    /// Whether this is a write that was acknowledged to its client.
    pub fn is_acknowledged_write(&self) -> bool {
        self.reply == Reply::Done && self.written().is_some()
    }
}
