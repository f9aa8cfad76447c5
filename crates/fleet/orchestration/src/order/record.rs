//! The values of the order records, and the checks that apply to each value alone.
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::encoding::{OrderRecord, options_json};
use super::kind::{Kind, Merge};
use super::report::{Report, ReportedCause};
use super::wave::Wave;
use crate::quote::Eta;

/// The table of orders. The owner of a record is the order's author.
pub const ORDERS: &str = "orders";
/// The table of each participant's [`PartRecord`], and of changes to an order's terms.
pub const PARTS: &str = "parts";
/// The maximum number of sources and receivers of one order together. No cluster has as many members.
pub const PARTICIPANTS_MAX: usize = 4096;
/// The maximum length of a path in an order.
pub const PATH_BYTES_MAX: usize = 1024;

/// The serial number of an order's record.
pub type OrderId = u64;

/// What to transfer, from which members and to which. An order is written once and never changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "OrderRecord", try_from = "OrderRecord")]
pub struct Order {
    /// What the receivers do with the data.
    pub kind: Kind,
    /// The members that have the data, the preferred one first. Only a data set can have several.
    pub sources: Vec<String>,
    /// The location of the data at each source.
    pub from: Location,
    /// The members that receive the data, sorted by name. The ledger of a standing order has the current ones here.
    pub receivers: Vec<String>,
    /// The destination at each receiver.
    pub into: Location,
    /// Filters and metadata.
    pub options: Options,
    /// The size of one copy at submission.
    pub bytes: u64,
    /// The number of files at submission.
    pub entries: u64,
    /// The compressed size of a sample over its size, in thousandths.
    pub coded_thousandths: u16,
    /// The time of submission by the author's clock, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// The terms at submission.
    pub terms: Terms,
}

/// The options that orders share with transfers.
///
/// They stay in the JSON of the HTTP API, and these rules do not interpret them. A member can thus list an order with an
/// option of a later version; only a participant must understand it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Options {
    /// The fields of a transfer's `options` that differ from their defaults.
    pub transfer: Map<String, Value>,
    /// The same for a transfer's `sync`.
    pub sync: Map<String, Value>,
}

/// Limits on what an order may destroy at each receiver, as in a transfer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Safeguards {
    /// A receiver that would delete more entries than this deletes none, and fails.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_delete: Option<u64>,
    /// The directory that keeps replaced and deleted entries. A relative path starts at the destination directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_dir: Option<String>,
}

/// The command that created an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// `dwcp copy` or `dwcp replicate`.
    Copy,
    /// The first copies of a data set.
    Store,
    /// The replacement of a lost copy.
    Repair,
    /// The move of a copy to another pool.
    Move,
    /// The retrieval of a data set.
    Fetch,
}

/// A participant's role in an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It has the data.
    Source,
    /// It receives the data, and may forward it.
    Receiver,
}

/// The location of an order's data at a participant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Location {
    /// `EXPORT/subdir`, or an absolute path inside an export.
    Export(String),
    /// An absolute path. It is valid only at the author's own node.
    Local(String),
    /// The copy of the order's data set in the participant's pool.
    Pool,
}

/// The data set that an order transfers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dataset {
    /// Its name.
    pub name: String,
    /// The serial number of its record, or 0 if that is not known.
    pub id: u64,
    /// The digest of its manifest in hexadecimal, if that is known.
    pub manifest: Option<String>,
}

/// The properties of an order that its author or the owner key can change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Terms {
    /// The order's share of the links.
    pub priority: Priority,
    /// The deadline, in milliseconds since the Unix epoch.
    pub deadline_ms: Option<u64>,
    /// Whether the order is accepted even if its deadline cannot be promised.
    pub best_effort: bool,
    /// What happens when the deadline passes.
    pub on_miss: OnMiss,
    /// Whether the order should run.
    pub intent: Intent,
    /// The quote under which the order, or its latest deadline, was accepted.
    pub quote: Quoted,
    /// The progress of a release's waves.
    #[serde(skip_serializing_if = "Wave::is_initial")]
    pub wave: Wave,
    /// The cancellation of this candidate is an abort by the owner key, so its sites return to the stable release.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_aborted: bool,
    /// An abort has ended the watch of the source, although the order stays in force.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unwatched: bool,
}

impl Terms {
    /// Whether the order is refused unless its deadline can be promised.
    pub const fn needs_promise(&self) -> bool {
        self.deadline_ms.is_some() && !self.best_effort
    }
}

/// The part of a quote that is recorded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Quoted {
    /// Whether the deadline was promised.
    pub is_promised: bool,
    /// The ETA at that time.
    pub eta: Option<Eta>,
}

/// An order's share of the links.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Priority {
    /// Four times the share of `Normal`.
    High,
    /// The default.
    #[default]
    Normal,
    /// A quarter of the share of `Normal`.
    Low,
}

impl Priority {
    /// The order's weight in a node's scheduler.
    pub fn weight(self) -> u8 {
        use dwcp_scheduler::Priority as Class;
        match self {
            Self::High => Class::High.weight(),
            Self::Normal => Class::Normal.weight(),
            Self::Low => Class::Low.weight(),
        }
    }
}

/// What happens to an order when its deadline passes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnMiss {
    /// It continues.
    #[default]
    Continue,
    /// Every unfinished part stops.
    Cancel,
}

/// Whether an order should run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Intent {
    /// It should run.
    #[default]
    Run,
    /// It should stop and keep its partial files.
    Pause,
    /// It should end.
    Cancel,
}

/// One member's record about an order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartRecord {
    /// The end of the member's own part.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<End>,
    /// The receivers that were unreachable for too long, and the time at which each expired. Only the author's and the
    /// sources' lists apply.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub expired: BTreeMap<String, u64>,
}

/// The end of a participant's part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    /// How the part ended.
    pub outcome: Outcome,
    /// The time by the participant's clock, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The bytes of the order that the participant has.
    #[serde(default)]
    pub bytes: u64,
    /// The bytes that the participant had sent to others by then.
    #[serde(default)]
    pub bytes_sent: u64,
    /// The digest of the manifest in hexadecimal, for a release or a complete copy of a data set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifest: Option<String>,
    /// The cause and the fix. A part that is done has an error only if entries were left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// What a receiver has deleted and left out.
    #[serde(default, skip_serializing_if = "Report::is_empty")]
    pub report: Report,
}

/// How a part ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// A receiver has everything, verified and durable, or a source is no longer needed.
    Done,
    /// An error ended the part.
    Failed,
    /// The author does not have the right, or no longer has it.
    Denied,
    /// The disk was full for a day.
    NoSpace,
    /// The participant's operator withdrew it.
    Withdrawn,
    /// The participant was unreachable, or received nothing, for a day.
    Expired,
    /// The deadline passed, and the terms say to cancel.
    Missed,
}

/// Why an order is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// The value is not an order of this version.
    #[error("the record is not an order that this version understands")]
    Format,
    /// The record has fields of different kinds of orders.
    #[error("the record combines options that no kind of order has together")]
    Kind,
    /// The record was changed after its creation.
    #[error("the record was rewritten after its submission")]
    Rewritten,
    /// The author has too many unfinished orders.
    #[error(
        "its author already has {} unfinished orders or orders in force, which is the limit",
        super::RUNNING_PER_AUTHOR_MAX
    )]
    TooManyOrders,
    /// A list of participants is empty or too long.
    #[error("an order needs a source and a receiver, and can have at most {PARTICIPANTS_MAX} participants")]
    Participants,
    /// A name cannot be a member's name, or occurs twice.
    #[error("the participants must be different members")]
    Names,
    /// Several sources are listed for data that is not a stored data set.
    #[error("only a stored data set can have several sources")]
    Sources,
    /// A path is malformed.
    #[error("a path must have 1 to {PATH_BYTES_MAX} bytes, and no control character or `..` component")]
    Path,
    /// A local path is relative, or is used at another node than the author's.
    #[error("a local path must be absolute, and is valid only at the member that submits the order")]
    Local,
    /// A limit on deletions is set for an order that does not delete.
    #[error("--max-delete needs --delete")]
    MaxDelete,
    /// The backup directory is malformed, or the destination is a pool.
    #[error(
        "--backup-dir must have 1 to {PATH_BYTES_MAX} bytes and no control character, must not start with `~`, and \
         does not apply to a pool"
    )]
    BackupDir,
    /// The base is malformed.
    #[error("--base must be a path as for the destination")]
    Base,
    /// The order cannot be a release, for this reason.
    #[error("--atomic {0}")]
    Atomic(&'static str),
    /// The order cannot be a standing order, for this reason.
    #[error("{0}")]
    Keep(&'static str),
    /// An option of a release is not valid, for this reason.
    #[error("{0}")]
    Release(&'static str),
    /// The options are too long.
    #[error(
        "the filter rules and listed paths exceed an order's limit of {OPTIONS_BYTES_MAX} bytes; use fewer, more \
         general patterns, or several orders"
    )]
    OptionsLength,
    /// The data set is missing or malformed.
    #[error("an order names a data set if and only if it uses a pool")]
    Dataset,
}

impl Order {
    /// Parses and checks the value of a record that `author` owns.
    pub fn decode(value: &[u8], author: &str) -> Result<Self, Invalid> {
        let record: OrderRecord = serde_json::from_slice(value).map_err(|_| Invalid::Format)?;
        let order = Self::try_from(record)?;
        order.check(author)?;
        Ok(order)
    }

    /// Checks everything that does not depend on a participant's configuration.
    pub fn check(&self, author: &str) -> Result<(), Invalid> {
        let count = self.sources.len() + self.receivers.len();
        if self.sources.is_empty() || self.receivers.is_empty() || count > PARTICIPANTS_MAX {
            return Err(Invalid::Participants);
        }
        let names: BTreeSet<&str> = self.participants().collect();
        if names.len() != count || !names.iter().all(|name| is_text(name, NAME_BYTES_MAX)) {
            return Err(Invalid::Names);
        }
        if self.sources.len() > 1 && self.from != Location::Pool {
            return Err(Invalid::Sources);
        }
        self.from.check(&self.sources, author)?;
        self.into.check(&self.receivers, author)?;
        let Merge { delete, safeguards } = self.merge();
        if safeguards.max_delete.is_some() && !delete {
            return Err(Invalid::MaxDelete);
        }
        // A receiver has no home directory to put in place of a tilde.
        let is_usable = |path: &str| is_text(path, PATH_BYTES_MAX) && !path.starts_with('~');
        if safeguards.backup_dir.as_ref().is_some_and(|path| !is_usable(path) || self.into == Location::Pool)
        {
            return Err(Invalid::BackupDir);
        }
        if options_json(self).len() > OPTIONS_BYTES_MAX {
            return Err(Invalid::OptionsLength);
        }
        if !self.base().is_none_or(is_path) {
            return Err(Invalid::Base);
        }
        super::release::check(self, author).map_err(Invalid::Atomic)?;
        self.check_plan().map_err(Invalid::Release)?;
        super::standing::check(self, author).map_err(Invalid::Keep)?;
        let uses_pool = self.from == Location::Pool || self.into == Location::Pool;
        match self.dataset() {
            Some(dataset) if uses_pool && dataset.is_valid() => Ok(()),
            None if !uses_pool => Ok(()),
            Some(_) | None => Err(Invalid::Dataset),
        }
    }

    /// The sources, then the receivers.
    pub fn participants(&self) -> impl Iterator<Item = &str> {
        self.sources.iter().chain(&self.receivers).map(String::as_str)
    }

    /// The role of a member, if it is a participant.
    pub fn role(&self, name: &str) -> Option<Role> {
        // Only a faulty author leaves the receivers unsorted, and there may be thousands.
        let is_listed = |names: &[String]| {
            names.binary_search_by(|listed| listed.as_str().cmp(name)).is_ok()
                || names.iter().any(|listed| listed == name)
        };
        let source = is_listed(&self.sources).then_some(Role::Source);
        source.or_else(|| is_listed(&self.receivers).then_some(Role::Receiver))
    }

    /// Whether both orders request the same transfer. Sizes, times and terms may differ between two submissions of
    /// one request.
    pub fn is_same_request(&self, other: &Self) -> bool {
        let Self { bytes, entries, coded_thousandths, created_ms, terms, .. } = *self;
        let other = Self { bytes, entries, coded_thousandths, created_ms, terms, ..other.clone() };
        self.as_requested() == other.as_requested()
    }
}

impl Safeguards {
    /// Whether none is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Location {
    /// The path, unless the location is a pool.
    pub fn path(&self) -> Option<&str> {
        match self {
            Self::Export(path) | Self::Local(path) => Some(path),
            Self::Pool => None,
        }
    }

    fn check(&self, members: &[String], author: &str) -> Result<(), Invalid> {
        let Some(path) = self.path() else { return Ok(()) };
        if !is_path(path) {
            return Err(Invalid::Path);
        }
        if matches!(self, Self::Local(_)) && (!path.starts_with('/') || members != [author]) {
            return Err(Invalid::Local);
        }
        Ok(())
    }
}

impl Dataset {
    fn is_valid(&self) -> bool {
        is_text(&self.name, NAME_BYTES_MAX) && self.manifest.as_deref().is_none_or(is_digest)
    }
}

/// What a finished receiver of a standing order no longer has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The tree itself, with anything that other orders have written into it.
    Tree,
    /// One or more of the order's files.
    Files,
}

impl End {
    /// Whether the whole tree is in place at the receiver.
    pub fn has_arrived(&self) -> bool {
        self.outcome == Outcome::Done || self.report.has_hook_failed
    }

    /// What the receiver has found missing since the part had finished.
    pub fn loss(&self) -> Option<Loss> {
        match self.error.as_deref() {
            _ if self.outcome != Outcome::Failed => None,
            Some(error) if error.starts_with(TREE_LOST) => Some(Loss::Tree),
            Some(error) if error.starts_with(FILES_LOST) => Some(Loss::Files),
            Some(_) | None => None,
        }
    }

    /// This end of a part in the order `id`, after a loss. Its cause is only text, which every version shows.
    #[must_use]
    pub fn lost(self, id: OrderId, loss: Loss) -> Self {
        let error = match loss {
            Loss::Tree => {
                format!("{TREE_LOST}; mount its disk, or run `dwcp orders retry {id}` to send the data again")
            }
            Loss::Files => {
                format!("{FILES_LOST}; run `dwcp orders retry {id}` to send the source's present files")
            }
        };
        Self { outcome: Outcome::Failed, error: Some(error), ..self }.with_kind("not_found")
    }

    /// Adds the name of the kind of its failure.
    #[must_use]
    pub fn with_kind(mut self, kind: &str) -> Self {
        self.report.cause = Some(ReportedCause { kind: kind.to_owned(), ..ReportedCause::default() });
        self
    }

    /// A successful end, without its counters.
    pub fn done(at_ms: u64) -> Self {
        Self {
            outcome: Outcome::Done,
            at_ms,
            bytes: 0,
            bytes_sent: 0,
            manifest: None,
            error: None,
            report: Report::default(),
        }
    }

    /// An unsuccessful end, without its counters.
    pub fn new(outcome: Outcome, at_ms: u64, error: impl Into<String>) -> Self {
        Self { outcome, error: Some(error.into()), ..Self::done(at_ms) }.sanitized()
    }

    /// Bounds the texts and removes their control characters.
    #[must_use]
    pub fn sanitized(self) -> Self {
        let error = self.error.map(|error| printable(&error, ERROR_BYTES_MAX));
        let manifest = self.manifest.filter(|digest| is_digest(digest));
        Self { error, manifest, report: self.report.sanitized(), ..self }
    }
}

/// The key of a member's [`PartRecord`] in [`PARTS`].
pub fn part_key(id: OrderId) -> String {
    id.to_string()
}

/// At most `bytes_max` bytes of `text`, with spaces in place of control characters.
pub(super) fn printable(text: &str, bytes_max: usize) -> String {
    let mut result = String::new();
    for character in text.chars().map(|character| if character.is_control() { ' ' } else { character }) {
        if result.len() + character.len_utf8() > bytes_max {
            break;
        }
        result.push(character);
    }
    result
}

fn is_path(path: &str) -> bool {
    is_text(path, PATH_BYTES_MAX) && path.split('/').all(|component| component != "..")
}

fn is_text(text: &str, bytes_max: usize) -> bool {
    (1..=bytes_max).contains(&text.len()) && !text.contains(char::is_control)
}

pub(crate) fn is_digest(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

const TREE_LOST: &str = "its data is gone";
const FILES_LOST: &str = "it has lost files";
const NAME_BYTES_MAX: usize = 255;
const ERROR_BYTES_MAX: usize = 400;
/// The maximum length of an order's options in JSON. Every member stores them.
const OPTIONS_BYTES_MAX: usize = 32 << 10;
