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
//! A client that knows that the data's producer has succeeded adds [`STREAM_PRODUCER_SUCCEEDED`] to the zero length, in
//! the same write.
use crate::codec::{codes, records};

codes! {
    /// The direction of a stream.
    pub enum StreamDirection: u8 {
        /// From the client, to be sent to a peer.
        In = 1,
        /// To the client, fetched from a peer.
        Out = 2,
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
}

impl StreamHello {
    /// `DWS1`.
    pub const MAGIC: u32 = u32::from_le_bytes(*b"DWS1");
}

/// Bytes of a [`StreamHello`].
pub const STREAM_HELLO_BYTES: usize = 13;

/// The byte after the end of a stream that no failed program can have truncated.
pub const STREAM_PRODUCER_SUCCEEDED: u8 = 1;

/// Maximum size of one frame.
pub const STREAM_FRAME_BYTES_MAX: usize = 1 << 20;

/// The socket's name, in the directory of control's socket. Any user who may open it may also start transfers.
pub const STREAM_SOCKET: &str = "streams.sock";
