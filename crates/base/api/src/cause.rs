//! The machine-readable cause that accompanies the message of a failure, a note or a wait.
pub use dwcp_outcome::CauseKind;
use dwcp_outcome::Side;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::PathText;
use crate::mirrored::mirrored;

/// What a message is about. Unlike the message, it is stable, so programs should decide by it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Cause {
    /// What has happened, such as `no_space`. The manual's page on causes lists the kinds; later versions add more.
    #[serde(serialize_with = "write_kind", deserialize_with = "read_kind")]
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub kind: CauseKind,
    /// Linux's error number; absent unless a system call has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub errno: Option<u16>,
    /// The node at which it has happened; absent if that is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub side: Option<CauseSide>,
    /// The path of the entry, the source or the destination that it concerns; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<PathText>,
    /// The number of notes of this kind that it stands for; absent if that is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u32>,
}

mirrored! {
    /// One of the two nodes of a transfer.
    pub enum CauseSide = Side {
        /// The node that reads the source.
        Sender,
        /// The node that writes the destination.
        Receiver,
    }
}

impl From<CauseKind> for Cause {
    fn from(kind: CauseKind) -> Self {
        Self { kind, errno: None, side: None, path: None, count: None }
    }
}

impl From<&dwcp_outcome::Cause> for Cause {
    fn from(cause: &dwcp_outcome::Cause) -> Self {
        Self {
            kind: cause.kind,
            errno: cause.errno,
            side: cause.side.map(Into::into),
            path: PathText::new(&*cause.path).ok(),
            count: Some(cause.count).filter(|count| *count > 1),
        }
    }
}

fn write_kind<S: Serializer>(kind: &CauseKind, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(kind.name())
}

fn read_kind<'de, D: Deserializer<'de>>(deserializer: D) -> Result<CauseKind, D::Error> {
    String::deserialize(deserializer).map(|name| CauseKind::from_name(&name))
}
