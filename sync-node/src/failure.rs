//! The error of a temporary node.

/// Why a node cannot start or continue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The cause. It is empty if the other end has been told, and prints it.
    pub message: String,
    /// A suggested fix.
    pub hint: Option<String>,
    /// The command line is at fault.
    pub is_usage: bool,
}

impl Failure {
    pub(crate) fn general(message: impl Into<String>) -> Self {
        Self { message: message.into(), hint: None, is_usage: false }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self { is_usage: true, ..Self::general(message) }
    }

    pub(crate) fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }
}
