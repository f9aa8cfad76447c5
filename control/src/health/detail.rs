//! The reason for a component's state, in two forms. A message can quote paths, names and rejected values, so a caller
//! without a role gets only the kind of cause, which is a constant.
use crate::http::Audience;

/// Why a component or one of its parts is in its state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Detail {
    kind: &'static str,
    message: String,
}

impl Detail {
    pub(super) fn new(kind: &'static str, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }

    /// A reason that is the same on every node.
    pub(super) fn constant(text: &'static str) -> Self {
        Self::new(text, text)
    }

    pub(super) fn text(&self, audience: Audience) -> &str {
        match audience {
            Audience::Public => self.kind,
            Audience::Reader => &self.message,
        }
    }
}
