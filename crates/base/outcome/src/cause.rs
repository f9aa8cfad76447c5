//! One failure, note or wait, and its message.
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use core::fmt;

use dwcp_abi::wire::{CauseKind, ErrorCode};

use crate::path::shortened;

/// A failure, a note or a wait.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Cause {
    /// What has happened.
    pub kind: CauseKind,
    /// Linux's error number, if a system call has failed.
    pub errno: Option<u16>,
    /// The node at which it has happened, if that is known.
    pub side: Option<Side>,
    /// The path that it concerns, or empty.
    pub path: Box<[u8]>,
    /// The path is an entry's, and is relative to the destination. Otherwise it is a path of the request or of a node.
    pub is_entry: bool,
    /// The receiver reports it on behalf of the sender, so the message names the side.
    pub is_relayed: bool,
    /// The number of notes of this kind that it stands for.
    pub count: u32,
    /// The text before the path, with its separator. It is only shown.
    pub context: Box<str>,
    /// The description and the fix. They are only shown.
    pub reason: String,
}

/// One of the two nodes of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Side {
    /// The node that reads the source.
    Sender,
    /// The node that writes the destination.
    Receiver,
}

impl Cause {
    /// A cause without an errno, a side or a path. An [`ErrorCode`] stands for its general kind.
    pub fn new(kind: impl Into<CauseKind>, reason: impl Into<String>) -> Self {
        Self {
            kind: kind.into(),
            errno: None,
            side: None,
            path: Box::default(),
            is_entry: false,
            is_relayed: false,
            count: 1,
            context: Box::default(),
            reason: reason.into(),
        }
    }

    /// Sets a path that is not an entry's.
    #[must_use]
    pub fn with_path(self, path: &[u8]) -> Self {
        Self { path: path.into(), is_entry: false, ..self }
    }

    /// Sets the path of an entry.
    #[must_use]
    pub fn with_entry(self, path: &[u8]) -> Self {
        Self { path: path.into(), is_entry: !path.is_empty(), ..self }
    }

    /// Sets the error number. Zero stands for none.
    #[must_use]
    pub fn with_errno(self, errno: impl Into<Option<i32>>) -> Self {
        let errno = errno.into().and_then(|errno| u16::try_from(errno).ok());
        Self { errno: errno.filter(|errno| *errno != 0), ..self }
    }

    /// Sets the side, unless it is known already.
    #[must_use]
    pub fn at(self, side: Side) -> Self {
        Self { side: self.side.or(Some(side)), ..self }
    }

    /// Puts text before the message.
    #[must_use]
    pub fn prefixed(self, text: &str) -> Self {
        Self { context: format!("{text}{}", self.context).into(), ..self }
    }

    /// Appends text to the reason.
    #[must_use]
    pub fn suffixed(mut self, text: &str) -> Self {
        self.reason.push_str(text);
        self
    }

    /// Removes the path, but leaves it in the message.
    #[must_use]
    pub fn without_path(self) -> Self {
        if self.path.is_empty() {
            return self;
        }
        let context = format!("{}{}: ", self.context, shortened(&self.path)).into();
        Self { context, ..self.with_path(b"") }
    }

    /// The code that decides whether a job fails, waits or is retried.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        self.kind.code()
    }

    /// The path of the entry, if the message starts with it.
    #[must_use]
    pub fn leading_entry(&self) -> Option<&[u8]> {
        (self.is_entry && self.context.is_empty()).then_some(&self.path)
    }

    /// The part of the message that follows the path.
    #[must_use]
    pub fn detail(&self) -> String {
        let side = if self.is_relayed { AT_THE_SENDER } else { "" };
        match self.count {
            0 | 1 => format!("{}{side}", self.reason),
            count => format!("{}{side} (and {} more of this kind)", self.reason, count - 1),
        }
    }

    /// Whether a decision would treat both causes alike.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        self.kind == other.kind && self.errno == other.errno
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.context)?;
        if !self.path.is_empty() {
            write!(f, "{}: ", shortened(&self.path))?;
        }
        f.write_str(&self.detail())
    }
}

impl core::error::Error for Cause {}

pub(crate) const AT_THE_SENDER: &str = " (at the sender)";
