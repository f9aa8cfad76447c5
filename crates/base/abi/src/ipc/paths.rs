//! Requests about local paths, which the dataplane answers on the unix socket [`PATHS_SOCKET`]. Under systemd each
//! process has its own mount namespace, so only the dataplane knows what a path means to a job.
//!
//! A request is a `u32` length and a [`PathRequest`]; its response is one [`PathStatus`].
use crate::codec::{messages, records};
use crate::wire::TreeOptions;

messages! {
    /// One request.
    pub enum PathRequest<'a> {
        /// Report the file that a path leads to.
        Stat(StatPath<'a>) = 1,
        /// Pin the local roots of a job that control has accepted.
        Pin(PinPaths<'a>) = 2,
        /// Turn the connection into that of a watcher, which expects a [`super::WatchStart`] and sends no status. The
        /// number is the ID of the watch, for the log.
        Watch(u64) = 3,
        /// Walk and sample the sources of a send. A status of success is followed by a `u32` length and a
        /// [`SampledPaths`].
        Sample(SamplePaths<'a>) = 4,
        /// As `Pin`, for paths that exceed the size of its field.
        PinMany(PinManyPaths<'a>) = 8,
        /// Remember the mount points of a schedule's local roots, as its first run would. The job ID is ignored.
        Remember(PinPaths<'a>) = 9,
    }
}

records! {
    /// Asks for stat(2) of a path.
    pub struct StatPath<'a> {
        /// An absolute path.
        pub path: &'a [u8],
    }

    /// The local roots of a job.
    pub struct PinPaths<'a> {
        /// The job ID.
        pub job: u64,
        /// 1 = the paths are sources, 0 = the path is the destination.
        pub are_sources: bool,
        /// 1 = the job deletes, so the pins must be durable before the response.
        pub deletes: bool,
        /// Absolute paths, each prefixed with a `u16` length.
        pub paths: &'a [u8],
    }

    /// The local roots of a job that has many sources.
    pub struct PinManyPaths<'a> {
        /// The request without its paths.
        pub request: PinPaths<'a>,
        /// As [`PinPaths::paths`].
        pub paths: super::LongBytes<'a>,
    }

    /// The sources of a send, and how to sample them.
    pub struct SamplePaths<'a> {
        /// The request fails if the walk takes longer than this.
        pub walk_ms_max: u32,
        /// 0 = compression is off, so no file is read.
        pub compresses: bool,
        /// 1 = Zstandard, 0 = LZ4.
        pub uses_zstd: bool,
        /// 1 = each file is opened, to find those that cannot be read.
        pub opens_files: bool,
        /// The job's options.
        pub options: TreeOptions,
        /// Its filter rules, as in [`crate::wire::filter_rules`].
        pub filters: &'a [u8],
        /// Absolute paths, each prefixed with a `u16` length.
        pub paths: &'a [u8],
    }

    /// The size of the sources of a send.
    pub struct SampledPaths<'a> {
        /// The total size of the regular files.
        pub bytes: u64,
        /// Their size without holes.
        pub data_bytes: u64,
        /// The number of entries of all kinds.
        pub entries: u64,
        /// The number of entries that cannot be read.
        pub unreadable: u64,
        /// For each sampled place, its compressed size in thousandths as a `u16`.
        pub thousandths: &'a [u8],
    }

    /// The response to a request.
    pub struct PathStatus {
        /// The system's error number; 0 = success.
        pub errno: u32,
        /// `st_dev`; 0 in the response to `Pin`.
        pub device: u64,
        /// `st_ino`; 0 in the response to `Pin`.
        pub inode: u64,
    }
}

/// Bytes of a [`PathStatus`].
pub const PATH_STATUS_BYTES: usize = 20;

/// Maximum size of a [`PathRequest`], without [`PinManyPaths::paths`].
pub const PATH_REQUEST_BYTES_MAX: usize = 2 * crate::codec::SHORT_BYTES_MAX + 32;

/// Name of the socket in the runtime directory.
pub const PATHS_SOCKET: &str = "paths.sock";
