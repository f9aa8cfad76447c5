//! The messages on the Unix socket [`SOCKET`], over which control declares this node's parts in orders and the swarm
//! thread reports on them. Each message is a `u32` length, at most [`MESSAGE_BYTES_MAX`], and one [`Command`] or
//! [`Report`]. Lists of names are as in [`super::strings`]. Parts keep running while control is disconnected.
use super::LongBytes;
use crate::codec::{codes, messages, records};
use crate::wire::{ErrorCode, TreeOptions};

messages! {
    /// A message from control.
    pub enum Command<'a> {
        /// The first message: control's [`super::IPC_VERSION`].
        Version(u32) = 1,
        /// Starts or updates a part.
        Declare(PartDeclaration<'a>) = 2,
        /// Ends every part whose order is not among these 16-byte keys, and deletes its state.
        Retain(&'a [u8]) = 3,
        /// Sets the members that a part pulls from.
        Partners(Partners<'a>) = 4,
        /// Limits a part's rates for a while.
        Lease(Lease) = 5,
        /// Asks for a [`Report::Scanned`].
        Scan(Scan<'a>) = 6,
        /// Asks for a [`Report::Space`].
        Space(PathQuery<'a>) = 7,
        /// Asks for a [`Report::Probed`].
        Probe(ProbeQuery<'a>) = 8,
        /// Reads pieces back from another member's copy.
        Audit(Audit<'a>) = 9,
        /// Deletes a copy from a pool.
        RemoveCopy(PathQuery<'a>) = 10,
        /// Asks for a [`Report::Copy`] of each copy in a pool.
        ListCopies(PathQuery<'a>) = 11,
        /// Fails with [`ErrorCode::Changed`] if a directory is another node's pool. It does not claim the directory.
        CheckPool(PathQuery<'a>) = 16,
        /// Asks for a [`Report::Verified`] or a [`Report::Damaged`].
        VerifyCopy(super::pool::Verify<'a>) = 17,
        /// Records that a whole copy has just been verified.
        MarkVerified(PathQuery<'a>) = 18,
        /// Asks for a [`Report::Bytes`] with a destination's absolute path without symbolic links. The query fails if
        /// the destination does not accept the options.
        Locate(Scan<'a>) = 32,
        /// Asks for a [`Report::Bytes`] with a page of a source's listing. Offset 0 scans the source.
        List(ListingPage<'a>) = 33,
        /// Adds a page to a listing at a receiver, and asks for a [`Report::Bytes`]. After the last page, that has the
        /// [`crate::wire::JobChanges`] of a dry run.
        DryRun(ListingPage<'a>) = 34,
        /// Puts a complete release in the place of the current one, and answers as [`Command::Inspect`] does.
        /// Repeating it changes nothing.
        Switch(Switch<'a>) = 35,
        /// Fails if the file system of a directory cannot exchange two names, as [`Command::Switch`] needs.
        CheckSwitch(PathQuery<'a>) = 36,
        /// Asks for a [`Report::Bytes`] with the [`ReleaseReport`] of what is on the disk.
        Inspect(Inspect<'a>) = 37,
        /// As [`Command::Scan`], but it fails if a selected file or directory cannot be read.
        ScanWhole(Scan<'a>) = 38,
        /// Asks for a [`Report::Bytes`] with the [`Presence`] of a finished receiver's files.
        FindFiles(FindFiles<'a>) = 39,
    }
}

messages! {
    /// A message from the dataplane. A query gets its results, if it has any, and then [`Report::Done`].
    pub enum Report<'a> {
        /// One partner of the part that is reported next.
        Partner(PartnerReport<'a>) = 1,
        /// The state of a part.
        Part(PartReport<'a>) = 2,
        /// The node's counters.
        Totals(Totals) = 3,
        /// The end of a query.
        Done(Done<'a>) = 4,
        /// The result of a scan.
        Scanned(Scanned) = 5,
        /// The size of a file system.
        Space(Space) = 6,
        /// The result of a probe.
        Probed(Probed) = 7,
        /// A copy in a pool.
        Copy(StoredCopy<'a>) = 8,
        /// The part of a copy that a verification has found intact.
        Verified(super::pool::Verified) = 16,
        /// Damage that a verification or a part has found in a copy.
        Damaged(super::pool::Damaged<'a>) = 17,
        /// The result of a query that has one byte string.
        Bytes(Bytes<'a>) = 32,
    }
}

codes! {
    /// What a node does in an order.
    pub enum Role: u8 {
        /// It reads the tree and signs the manifest.
        Source = 1,
        /// It receives the tree.
        Receiver = 2,
        /// It serves a copy from a pool, or the tree that it has received in this order.
        Holder = 3,
    }

    /// How the tree at a release's name relates to an order's release.
    pub enum ReleaseCondition: u8 {
        /// It is that release.
        Intact = 1,
        /// It was that release before the switch too.
        Repeated = 2,
        /// It is that release, with local edits.
        Edited = 3,
        /// It is that release, but there is no inventory to compare it with.
        Unlisted = 4,
        /// It is another order's release.
        Other = 5,
        /// There is no tree, or no order has switched to it.
        Missing = 6,
        /// It cannot be read, or its file system is not mounted.
        Unreadable = 7,
    }

    /// The state of a part.
    pub enum PartState: u8 {
        /// Its storage is being opened.
        Starting = 1,
        /// It is hashing or receiving.
        Running = 2,
        /// It has every piece, and keeps serving.
        Complete = 3,
        /// It has failed, and stays so until its attempt number changes.
        Failed = 4,
    }
}

records! {
    /// A local path, with the rights that the order's author has there.
    pub struct LocalPath<'a> {
        /// The directory of the export or pool that confines `path`; empty = `path` is absolute and unconfined.
        pub export: &'a [u8],
        /// The path below the export, or the name of a copy in the pool.
        pub path: &'a [u8],
        /// 1 = the author may also set owners and set-user-ID bits, and create devices.
        pub privileged: bool,
        /// 0 = existing files are not compared with, announced or served.
        pub may_read: bool,
    }

    /// How a part's tree relates to the trees of other orders.
    pub struct Versions<'a> {
        /// Identifies the tree for later orders; zero = it is not recorded.
        pub own: [u8; 16],
        /// The same for the previous version; zero = there is none.
        pub base: [u8; 16],
        /// At a receiver, the previous version; [`LocalPath::NONE`] = it is at the destination, or there is none.
        pub base_path: LocalPath<'a>,
        /// At the receiver of a release, the name that a [`Switch`] gives the tree in the part's `path`; otherwise empty.
        pub release: &'a [u8],
        /// 1 = the source keeps its manifest for a rollback.
        pub is_archived: bool,
        /// The digest of the release that a rollback restores; empty = the order is no rollback.
        pub restores: &'a [u8],
        /// At the source of a rollback, which is a holder, the key of the order that sent the release; otherwise zero.
        pub restored_order: [u8; 16],
        /// 1 = the source keeps a copy of the release's content in its state directory.
        pub keeps_copy: bool,
        /// 1 = the receiver of a release overwrites and deletes the local data in its current tree.
        pub is_repair: bool,
        /// The key of the watch whose pins the source must match; zero = the order is no next version of a watch.
        pub watch_key: u64,
    }

    /// A query about one order's release.
    pub struct ReleaseQuery<'a> {
        /// Echoed in the reports.
        pub token: u64,
        /// The directory that holds the release.
        pub directory: LocalPath<'a>,
        /// The release's name there.
        pub name: &'a [u8],
        /// The order's source path.
        pub source_path: &'a [u8],
        /// The order's key.
        pub order: [u8; 16],
    }

    /// The switch to the release that an order has built, or back to the one that an earlier order has replaced.
    pub struct Switch<'a> {
        /// The release.
        pub release: ReleaseQuery<'a>,
        /// The order's ID.
        pub order_id: u64,
        /// The number of earlier releases that stay.
        pub previous_releases: u8,
        /// The key of the order whose switch is undone; zero = none.
        pub reverted: [u8; 16],
        /// The digest that the current release must have afterwards; zero = any.
        pub digest: [u8; 32],
        /// At most [`PINNED_DIGESTS_MAX`] 32-byte digests of releases that stay in addition to `previous_releases`.
        /// Zeros stand for a kept tree that has no digest.
        pub pinned: &'a [u8],
    }

    /// A comparison of the disk with an order's release.
    pub struct Inspect<'a> {
        /// The release.
        pub release: ReleaseQuery<'a>,
        /// How the tree is treated.
        pub options: TreeOptions,
        /// Filter rules.
        pub filters: &'a [u8],
        /// 1 = files whose status is unchanged are read too.
        pub is_full: bool,
    }

    /// What has a release's name.
    pub struct ReleaseReport<'a> {
        /// How it relates to the order's release.
        pub condition: ReleaseCondition,
        /// The ID of the order that has put it there; 0 = unknown.
        pub order_id: u64,
        /// Its digest at that time; zero = unknown.
        pub digest: [u8; 32],
        /// At most [`KEPT_DIGESTS_MAX`] 32-byte digests of the kept releases, the latest first.
        pub kept: &'a [u8],
        /// The edits, the error, or the warning of a switch.
        pub text: &'a [u8],
    }

    /// This node's part in an order. Only `participants`, `is_paused` and `weight` can change within an attempt.
    pub struct PartDeclaration<'a> {
        /// The order's key, which is the same at every participant.
        pub order: [u8; 16],
        /// Another number restarts the part.
        pub attempt: u32,
        /// This node's role.
        pub role: Role,
        /// The source or the destination.
        pub path: LocalPath<'a>,
        /// At the source, the order's destination. At a receiver, the order's source path; empty for a data set.
        pub remote_path: &'a [u8],
        /// How the tree is treated.
        pub options: TreeOptions,
        /// Filter rules, as in [`crate::wire::filter_rules`].
        pub filters: &'a [u8],
        /// The source's peer name; empty for a data set.
        pub source: &'a [u8],
        /// The source's fingerprint, or the root of a data set's manifest.
        pub trust_anchor: [u8; 32],
        /// The peer names of all other participants.
        pub participants: LongBytes<'a>,
        /// This node's index among the receivers.
        pub rank: u16,
        /// 1 = `path` names a copy in a pool.
        pub is_stored: bool,
        /// The rule that is stored next to that copy.
        pub rule: &'a [u8],
        /// The most content that a receiver accepts.
        pub bytes_max: u64,
        /// 0 = a receiver serves no pieces.
        pub forwards: bool,
        /// 1 = the part has no links.
        pub is_paused: bool,
        /// The part's share of a rate limit, relative to other parts.
        pub weight: u8,
        /// The previous version, and the name of a release.
        pub versions: Versions<'a>,
    }

    /// The members that a part pulls from.
    pub struct Partners<'a> {
        /// The order's key.
        pub order: [u8; 16],
        /// Peer names; empty = the dataplane chooses.
        pub names: &'a [u8],
    }

    /// Rate limits that expire, so that they do not survive control.
    pub struct Lease {
        /// The order's key.
        pub order: [u8; 16],
        /// 0 = unlimited.
        pub send_bytes_per_s: u64,
        /// 0 = unlimited.
        pub receive_bytes_per_s: u64,
        /// How long the limits apply.
        pub duration_ms: u32,
    }

    /// A query about a tree.
    pub struct Scan<'a> {
        /// Echoed in the reports.
        pub token: u64,
        /// The source or the destination.
        pub path: LocalPath<'a>,
        /// How the tree is treated.
        pub options: TreeOptions,
        /// Filter rules.
        pub filters: &'a [u8],
    }

    /// A search for the files that an order has delivered to this node.
    pub struct FindFiles<'a> {
        /// The destination, with the order's options.
        pub tree: Scan<'a>,
        /// The order's key.
        pub order: [u8; 16],
        /// The ID of the latest order that has decided which of the files exist; 0 = all of them are expected.
        pub settled_by: u64,
    }

    /// The result of a [`FindFiles`].
    pub struct Presence {
        /// The number of regular files and symbolic links that the destination should have.
        pub files: u64,
        /// How many of them it lacks.
        pub lost: u64,
        /// 1 = nothing has the tree's name, or the tree is the contents of a directory that is empty.
        pub is_vacant: bool,
    }

    /// A range of the listing of a source, which a dry run compares with a destination.
    pub struct ListingPage<'a> {
        /// The source or the destination.
        pub tree: Scan<'a>,
        /// Identifies the listing.
        pub listing: [u8; 16],
        /// The position of the page in the listing.
        pub offset: u32,
        /// The page; empty in a request for it. The last page has fewer than [`LISTING_PAGE_BYTES`].
        pub bytes: LongBytes<'a>,
    }

    /// A query about a path.
    pub struct PathQuery<'a> {
        /// Echoed in the reports.
        pub token: u64,
        /// The path.
        pub path: LocalPath<'a>,
    }

    /// A measurement of the goodput between this node and a member.
    pub struct ProbeQuery<'a> {
        /// Echoed in the reports.
        pub token: u64,
        /// The member's peer name.
        pub peer: &'a [u8],
        /// 1 = this node sends, 0 = the member sends.
        pub sends: bool,
        /// At most [`crate::wire::swarm::PROBE_MS_MAX`].
        pub duration_ms: u32,
    }

    /// A check of random pieces of a member's copy against this node's manifest.
    pub struct Audit<'a> {
        /// Echoed in the reports.
        pub token: u64,
        /// An order in which both nodes have a complete part.
        pub order: [u8; 16],
        /// The member's peer name.
        pub peer: &'a [u8],
        /// How many pieces to read.
        pub pieces: u32,
    }

    /// Bytes of items as they are coded, since the part started, and their recent rates.
    pub struct Traffic {
        /// Sent.
        pub sent_bytes: u64,
        /// Received.
        pub received_bytes: u64,
        /// The send rate.
        pub send_bytes_per_s: u64,
        /// The receive rate.
        pub receive_bytes_per_s: u64,
    }

    /// A part's exchange with one member.
    pub struct PartnerReport<'a> {
        /// The member's peer name.
        pub name: &'a [u8],
        /// 1 = there is a link in either direction.
        pub is_connected: bool,
        /// 1 = the member has served an item that failed verification.
        pub is_banned: bool,
        /// The minimum RTT; 0 = unknown.
        pub rtt_us: u32,
        /// The traffic with the member.
        pub traffic: Traffic,
    }

    /// The state of a part.
    pub struct PartReport<'a> {
        /// The order's key.
        pub order: [u8; 16],
        /// The attempt number.
        pub attempt: u32,
        /// The state.
        pub state: PartState,
        /// Why the part has failed.
        pub error: ErrorCode,
        /// The failure, as a [list of causes](crate::wire::CauseRecord).
        pub text: &'a [u8],
        /// The root of the manifest; zero until the manifest is complete.
        pub root: [u8; 32],
        /// The size of the content.
        pub total_bytes: u64,
        /// The number of files.
        pub files: u64,
        /// The content that is hashed or verified here.
        pub verified_bytes: u64,
        /// The traffic with all partners.
        pub traffic: Traffic,
        /// The number of pieces that are known so far.
        pub pieces: u32,
        /// The number of pieces that this node has.
        pub pieces_held: u32,
        /// The pieces that a receiver can reach, or that forwarders have confirmed to the source.
        pub pieces_available: u32,
        /// 1 = the manifest and every piece have left the source.
        pub source_can_leave: bool,
        /// The number of links on which the network limited sending since the previous report.
        pub blocked_links: u16,
        /// The entries that a finished receiver has deleted.
        pub deleted: u64,
        /// The entries that the source has left out, according to a finished receiver.
        pub omitted: u64,
        /// The first failures, omissions and notes, as a [list of causes](crate::wire::CauseRecord).
        pub lines: &'a [u8],
    }

    /// Counters since the dataplane started.
    #[derive(Default)]
    pub struct Totals {
        /// Bytes of items that were sent.
        pub sent_bytes: u64,
        /// The part of `sent_bytes` that this node sent as a receiver.
        pub forwarded_bytes: u64,
        /// Bytes of items that were received.
        pub received_bytes: u64,
        /// Pieces and segments that failed verification.
        pub rejected_pieces: u64,
        /// The lanes that are open now.
        pub lanes: u32,
    }

    /// The end of a query.
    pub struct Done<'a> {
        /// The query's token.
        pub token: u64,
        /// The result.
        pub error: ErrorCode,
        /// The error, as a [list of causes](crate::wire::CauseRecord).
        pub text: &'a [u8],
    }

    /// A result whose format depends on the query.
    pub struct Bytes<'a> {
        /// The query's token.
        pub token: u64,
        /// The result.
        pub bytes: LongBytes<'a>,
    }

    /// The size of a source tree.
    pub struct Scanned {
        /// The query's token.
        pub token: u64,
        /// The size of the content.
        pub bytes: u64,
        /// The number of files.
        pub files: u64,
        /// 1 = the path is a directory.
        pub is_directory: bool,
        /// The estimated size as coded, in thousandths of `bytes`.
        pub coded_thousandths: u16,
        /// A hash of the entries' names and metadata. It changes whenever the tree does.
        pub stamp: u64,
    }

    /// The size of a file system.
    pub struct Space {
        /// The query's token.
        pub token: u64,
        /// The space that is available to unprivileged users.
        pub free_bytes: u64,
        /// The capacity.
        pub total_bytes: u64,
    }

    /// The result of a probe.
    pub struct Probed {
        /// The query's token.
        pub token: u64,
        /// The goodput.
        pub bytes_per_s: u64,
        /// The minimum RTT.
        pub rtt_us: u32,
    }

    /// A copy of a data set in a pool.
    pub struct StoredCopy<'a> {
        /// The query's token.
        pub token: u64,
        /// Its name in the pool.
        pub name: &'a [u8],
        /// The rule that is stored next to it.
        pub rule: &'a [u8],
        /// The root of its manifest; zero if the copy is incomplete.
        pub root: [u8; 32],
        /// When it was last verified in full, in milliseconds since the Unix epoch.
        pub verified_ms: u64,
        /// The size of its content.
        pub bytes: u64,
        /// The number of files.
        pub files: u64,
    }
}

impl LocalPath<'_> {
    /// No path.
    pub const NONE: Self = Self { export: &[], path: &[], privileged: false, may_read: false };
}

impl Versions<'_> {
    /// The tree is unrelated to others.
    pub const NONE: Self = Self {
        own: [0; 16],
        base: [0; 16],
        base_path: LocalPath::NONE,
        release: &[],
        is_archived: false,
        restores: &[],
        restored_order: [0; 16],
        keeps_copy: false,
        is_repair: false,
        watch_key: 0,
    };
}

/// Maximum length of a message. A declaration may name every member of the largest cluster.
pub const MESSAGE_BYTES_MAX: usize = 384 * 1024;
/// The length of every [`ListingPage`] but the last.
pub const LISTING_PAGE_BYTES: usize = 96 * 1024;
/// Maximum number of parts on a node.
pub const PARTS_MAX: usize = 64;
/// Maximum number of [`Report::Partner`]s for one part.
pub const PARTNER_REPORTS_MAX: usize = 128;
/// Maximum number of queries in progress.
pub const QUERIES_MAX: usize = 32;
/// Maximum number of digests in [`Switch::pinned`].
pub const PINNED_DIGESTS_MAX: usize = 4;
/// Maximum number of digests in [`ReleaseReport::kept`].
pub const KEPT_DIGESTS_MAX: usize = 16;
/// Name of the socket in the runtime directory.
pub const SOCKET: &str = "swarms.sock";
