//! The protocol between a client and the dataplane for the data of one stream transfer, over the Unix socket
//! [`STREAM_SOCKET`]. The data does not pass through control.
//!
//! ```text
//! client ── StreamHello ──────────────────────────────► dataplane
//! client ── u32 length, bytes, u32 length, bytes, … 0 ─► dataplane   (the other direction for a fetch)
//! ```
//! A length is at most [`STREAM_FRAME_BYTES_MAX`]. Only the zero length marks a complete stream. If the connection
//! closes before it, the client was killed or the transfer failed, and the data must be treated as incomplete.
//!
//! A sending client adds a [`StreamTrailer`] to the zero length, in the same write.
use crate::codec::{codes, records};

codes! {
    /// The direction of a stream.
    pub enum StreamDirection: u8 {
        /// From the client, to be sent to a peer.
        In = 1,
        /// To the client, fetched from a peer.
        Out = 2,
        /// As `Out`, but the source's mode precedes the first length, as a `u32`.
        OutWithMode = 3,
    }
}

records! {
    /// First bytes of a connection.
    pub struct StreamHello {
        /// [`StreamHello::MAGIC`].
        pub magic: u32,
        /// The direction.
        pub direction: StreamDirection,
        /// The job ID.
        pub job: u64,
    }

    /// Last bytes of a stream that a client sends.
    pub struct StreamTrailer {
        /// No failed program can have truncated the data.
        pub has_succeeded: bool,
        /// The permission bits of the new file.
        pub mode: u32,
    }
}

impl StreamHello {
    /// `DWS1`.
    pub const MAGIC: u32 = u32::from_le_bytes(*b"DWS1");
}

/// Bytes of a [`StreamHello`].
pub const STREAM_HELLO_BYTES: usize = 13;

/// Bytes of a [`StreamTrailer`].
pub const STREAM_TRAILER_BYTES: usize = 5;

/// Maximum size of one frame.
pub const STREAM_FRAME_BYTES_MAX: usize = 1 << 20;

/// The socket's name, in the directory of control's socket. Any user who may open it may also start transfers.
pub const STREAM_SOCKET: &str = "streams.sock";
