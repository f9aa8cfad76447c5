//! The files in which `crates/fleet/order-storage` stores an order's manifest, a receiver's progress, the source's history of
//! earlier versions, and the rule of a stored copy.
use crate::codec::{codes, records};
use crate::wire::TreeOptions;

/// The first bytes of a manifest file. Each segment follows with a `u32` length before it.
pub const MANIFEST_MAGIC: [u8; 8] = *b"DWCPMAN1";

/// The first bytes of a stored copy's rule file. The rule follows.
pub const RULE_MAGIC: [u8; 8] = *b"DWCPRUL1";

/// The file in a pool's directory that holds its owner's fingerprint, as one line of text.
pub const POOL_OWNER_FILE: &str = ".dwcp-owner";

/// [`HistoryHeader::magic`].
pub const HISTORY_MAGIC: [u8; 8] = *b"DWCPHIS1";

/// The offset of the first [`HistorySlot`] in a history file. Signatures follow the last slot.
pub const HISTORY_TABLE_AT: u64 = 512;

/// Bytes of a [`HistorySlot`].
pub const HISTORY_SLOT_BYTES: usize = 60;

records! {
    /// The start of a history file, which describes the files of one order.
    pub struct HistoryHeader<'a> {
        /// [`HISTORY_MAGIC`].
        pub magic: [u8; 8],
        /// The number of slots in the hash table.
        pub slots: u64,
        /// The last component of the order's source.
        pub name: &'a [u8],
    }

    /// One file in a history's hash table, which uses linear probing.
    pub struct HistorySlot {
        /// The first half of the BLAKE3 hash of the file's path; all zeros in a free slot.
        pub key: [u8; 16],
        /// The file's content ID.
        pub content: [u8; 16],
        /// Its size.
        pub length: u64,
        /// Its mtime in nanoseconds.
        pub modified_ns: i64,
        /// The offset of its signature in the history file.
        pub signature_at: u64,
        /// The signature's length, which is 0 for a tiny file.
        pub signature_bytes: u32,
    }

    /// What a receiver knows about one order's release.
    #[derive(Default)]
    pub struct ReleaseRecord {
        /// It rises with each switch at one name; 0 = none is recorded.
        pub sequence: u64,
        /// The order's ID; 0 before the switch.
        pub order_id: u64,
        /// The tag of the order whose release this one has replaced; 0 = unknown.
        pub previous: u64,
        /// The digest of the names and contents; zero = the release has no inventory.
        pub digest: [u8; 32],
        /// A hash of the metadata.
        pub metadata: [u8; 32],
        /// A hash of the absolute path to which the tree was delivered.
        pub place: [u8; 32],
        /// 1 = the hidden tree is an entry in the hidden directory.
        pub is_named: bool,
        /// 1 = the order has switched, provided that its marker exists.
        pub has_switched: bool,
        /// 1 = the order has found its release in place.
        pub is_repeat: bool,
        /// 1 = the unfinished order has taken over an earlier release's tree.
        pub is_adopted: bool,
    }

    /// The start of a release's stored rules. The order's `filters` field follows.
    pub struct ReleaseRules {
        /// The options that determine the format of that field.
        pub options: TreeOptions,
        /// 1 = the paths that the rules match start with the release's name.
        pub is_named: bool,
    }

    /// An entry of a release as it was delivered. Its path follows.
    pub struct InventoryEntry {
        /// A hash of the inode number, size, mtime and ctime with which the entry last had `hash`.
        pub stamp: u64,
        /// The size; 0 for a directory.
        pub size: u64,
        /// The type and the permissions.
        pub mode: u32,
        /// The user ID.
        pub owner: u32,
        /// The group ID.
        pub group: u32,
        /// The BLAKE3 hash of a file's content or of a link's target.
        pub hash: [u8; 32],
        /// The length of the path.
        pub path_bytes: u16,
    }

    /// The result of a receiver that has finished.
    pub struct ReceiverResult<'a> {
        /// Deleted entries.
        pub deleted: u64,
        /// Failed entries.
        pub failed: u64,
        /// Lines of UTF-8: the first failures, then notes.
        pub lines: &'a [u8],
    }
}

codes! {
    /// A receiver records one of these bytes per piece. It is only a hint: a restarted receiver verifies the piece.
    pub enum PieceMark: u8 {
        /// The piece was not written.
        Missing = 0,
        /// The piece was written to a partial file.
        Written = 1,
        /// This order has given the piece's files their final names.
        Placed = 2,
    }
}
/// The length of an [`InventoryEntry`].
pub const INVENTORY_ENTRY_BYTES: usize = 62;
/// The size of a [`ReleaseRules`].
pub const RELEASE_RULES_BYTES: usize = 5;
