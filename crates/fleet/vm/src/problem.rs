//! The error of this crate. It travels between the hosts, and the user reads it.
use serde::{Deserialize, Serialize};

/// A refusal or a failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The cause.
    pub message: String,
    /// The fix.
    pub hint: Option<String>,
    /// The command was refused before it had changed the guest.
    pub is_refusal: bool,
}

impl Problem {
    /// A failure without a hint.
    pub fn failure(message: impl Into<String>) -> Self {
        Self { message: message.into(), hint: None, is_refusal: false }
    }

    /// A refusal and its fix.
    pub fn refusal(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { message: message.into(), hint: Some(hint.into()), is_refusal: true }
    }

    /// Replaces the hint.
    #[must_use]
    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Adds the failure of the attempt to clean up after this one.
    pub(crate) fn followed_by(self, second: Self) -> Self {
        Self { message: format!("{}; then: {}", self.message, second.message), ..second }
    }

    /// Returns a function that describes the failure of a system call on a path.
    pub(crate) fn at<E: std::fmt::Display>(
        action: &str,
        path: impl AsRef<std::path::Path>,
    ) -> impl Fn(E) -> Self {
        move |error| Self::failure(format!("cannot {action} {}: {error}", path.as_ref().display()))
    }
}
