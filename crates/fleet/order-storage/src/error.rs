//! The crate's error type. Each variant calls for a different reaction from the caller.
use std::io;

use dwcp_abi::wire::ErrorCode;
use dwcp_fstree::{TreeError, refusal};
use dwcp_outcome::Cause;
use nix::errno::Errno;

/// Why a call failed. After [`Error::Failed`], a part makes no further progress until it is opened again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A segment or block is forged or damaged. The partner that sent it is at fault.
    #[error("a partner sent invalid data: {0}")]
    Corrupt(&'static str),
    /// A genuine delta does not fit this node's old file. The piece must be requested again without a delta.
    #[error("the existing file differs from the version that a delta refers to")]
    NeedsPlain,
    /// This node does not have the piece or segment, or cannot read it any more.
    #[error("the piece or segment is not available at this node")]
    Unavailable,
    /// The part has failed. It can be opened again immediately after [`ErrorCode::Again`], and once there is free space
    /// after [`ErrorCode::NoSpace`].
    #[error("{0}")]
    Failed(Cause),
}

impl Error {
    /// The code to report for a part that ends with this error.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Corrupt(_) | Self::NeedsPlain => ErrorCode::Integrity,
            Self::Unavailable => ErrorCode::NotFound,
            Self::Failed(cause) => cause.code(),
        }
    }

    /// The cause to report for a part that ends with this error.
    #[must_use]
    pub fn cause(&self) -> Cause {
        match self {
            Self::Corrupt(_) | Self::NeedsPlain | Self::Unavailable => {
                Cause::new(self.code(), self.to_string())
            }
            Self::Failed(cause) => cause.clone(),
        }
    }

    pub(crate) fn new(code: ErrorCode, text: impl Into<String>) -> Self {
        Self::Failed(Cause::new(code, text))
    }

    /// The error of a system call that tried to `action` the path.
    pub(crate) fn system(error: impl Into<io::Error>, action: &str, path: &[u8]) -> Self {
        let errno = error.into().raw_os_error().map_or(Errno::EIO, Errno::from_raw);
        Self::Failed(refusal(errno, action, path))
    }

    /// The error of a system call on a file in the part's directory.
    pub(crate) fn state(error: impl Into<io::Error>) -> Self {
        let error = Self::system(error, "store or read the order's state", b"the state directory");
        Self::Failed(error.cause().without_path())
    }

    pub(crate) fn empty_source() -> Self {
        let text = "the source has no files, so the order would empty the destination; check that the source is \
            mounted, and that the filters select a file";
        Self::new(ErrorCode::Changed, text)
    }

    pub(crate) fn removed() -> Self {
        Self::new(ErrorCode::Cancelled, "the order has ended at this node")
    }

    /// Whether the error stops the part, as opposed to one request.
    pub(crate) fn is_fatal(&self) -> bool {
        matches!(self, Self::Failed(_))
    }
}

impl From<Cause> for Error {
    fn from(cause: Cause) -> Self {
        Self::Failed(cause)
    }
}

impl From<TreeError> for Error {
    fn from(error: TreeError) -> Self {
        Self::Failed(error.into())
    }
}
