//! The result of a request that can be repeated, which says whether the request has changed anything.
use serde::Serialize;

/// A response with this header says that the node already had the requested state.
pub const UNCHANGED_HEADER: &str = "dwcp-unchanged";

/// A result, and whether its request has changed anything. In JSON, `changed` is one more field of the document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Applied<T> {
    /// The result.
    #[serde(flatten)]
    pub document: T,
    /// False if the node already had the requested state.
    pub changed: bool,
}

impl<T> Applied<T> {
    /// The result of a request that has changed something.
    pub fn changed(document: T) -> Self {
        Self { document, changed: true }
    }

    /// The result of a request that has found the requested state.
    pub fn unchanged(document: T) -> Self {
        Self { document, changed: false }
    }
}
