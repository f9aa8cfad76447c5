//! The file in which a node pins the roots of one job: [`PINS_MAGIC`], then [`PinRecord`]s. Each root is followed by
//! the mounts below it.
use crate::codec::{messages, records};

/// First bytes of the file, with its version.
pub const PINS_MAGIC: &[u8] = b"DWCPPIN1";

messages! {
    /// One record of the file.
    pub enum PinRecord<'a> {
        /// A source or the destination.
        Root(PinnedRoot<'a>) = 1,
        /// A mount below the preceding root.
        Mount(PinnedMount<'a>) = 2,
    }
}

records! {
    /// A position in a file system, in terms that survive a remount and a reboot.
    pub struct PinnedLocation<'a> {
        /// Type of the file system, as in proc_pid_mountinfo(5).
        pub fs_type: &'a [u8],
        /// `f_fsid` of statfs(2); 0 if it is not stable for this type.
        pub fs_id: u64,
        /// Mount source, such as `server:/export`; empty for a device, whose name may change.
        pub source: &'a [u8],
        /// Path from the root of the file system.
        pub path: &'a [u8],
    }

    /// A source or destination as the job first found it.
    pub struct PinnedRoot<'a> {
        /// The path as the job names it.
        pub name: &'a [u8],
        /// Its position.
        pub location: PinnedLocation<'a>,
        /// The number of leading path components that named an existing directory.
        pub depth: u32,
        /// Inode number of that directory; 0 if it is not stable.
        pub inode: u64,
        /// Birth time of that directory in nanoseconds since 1970; 0 if it is unknown or not stable.
        pub birth_ns: u64,
    }

    /// A file system that was mounted below a root.
    pub struct PinnedMount<'a> {
        /// The mount point, relative to the root.
        pub point: &'a [u8],
        /// What was mounted there.
        pub location: PinnedLocation<'a>,
    }
}
