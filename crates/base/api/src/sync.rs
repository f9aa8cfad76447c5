//! The options of rsync that go beyond [`crate::TransferOptions`].
use std::collections::BTreeSet;
use std::ops::Not;

use dwcp_abi::options::Opt;
use dwcp_abi::wire::{
    self, COMPONENT_BYTES_MAX, LINK_DEST_MAX, Modifier, OWNER_NAME_BYTES_MAX, PatternText, RuleKind,
    RuleText, mode_changes, owner_mappings,
};
use serde::{Deserialize, Serialize};

use crate::mirrored::mirrored;
use crate::{Filter, LongList, PathText};

/// Options that select, compare and store entries as rsync does.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct SyncOptions {
    /// The options without a value.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub flags: BTreeSet<SyncFlag>,
    /// Modification times match if their whole seconds differ by at most this much. With 0, their fractions must match
    /// too, unless one is a truncation of the other. Without it, they must be equal to the nanosecond.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub modify_window: Option<u32>,
    /// Skip files with fewer bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_size: Option<u64>,
    /// Skip files with more bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_size: Option<u64>,
    /// Appended to the names of backups. The flag `backup` needs it unless `safeguards.backup_dir` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub suffix: Option<PathText>,
    /// The name or number of the user that owns every entry at the receiver. It needs `options.owner`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The same for the group. It needs `options.group`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// Changes to every entry's mode, such as `D755,Fgo-w`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub chmod: String,
    /// Up to 20 directories at the receiver. A file that one of them has unchanged becomes a hard link to it. A
    /// relative path starts at the destination.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub link_dest: Vec<PathText>,
    /// Filter rules, which precede `options.filters`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<SyncRule>,
    /// If it is not empty, there is one list for each source, which must be a directory. Only the listed paths below
    /// the source are sent, under their relative names.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<Vec<PathText>>,
    /// Further options without a value.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub extra_flags: BTreeSet<SyncExtraFlag>,
    /// Filter rules in rsync's syntax, such as `:- .gitignore`, except `merge`, `clear` and `-C`. They follow `rules`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rule_texts: Vec<PathText>,
    /// The directory at the receiver in which large files are assembled. A relative path starts at the destination.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub temp_dir: Option<PathText>,
    /// Maps the sender's users to the receiver's, as in `0-99:nobody,ann:admin`. It needs `options.owner`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub usermap: String,
    /// The same for groups. It needs `options.group`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub groupmap: String,
    /// With the flag `list_digests`: a digest covers at most this many bytes at the start of its file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digest_bytes: Option<u64>,
    /// In place of `paths`: a list that was uploaded to `/api/v1/dwcp/transfers/lists`. It needs nodes newer than 0.6.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub long_list: Option<LongList>,
    /// Set if the transfer is a batch of a watch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watch: Option<WatchMark>,
    /// Adds a dated snapshot to the destination, and then keeps those that these rules select, such as
    /// `daily=14,weekly=8`. It needs `options.skip_unchanged` or `options.checksum`, and nodes newer than 0.6.0.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub retain: String,
    /// The offset from UTC of the time zone whose days and months `retain` counts. The default is 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retain_utc_offset_seconds: Option<i32>,
    /// `retain` removes only the snapshots that were made with the same peer and this text. If it is empty, their sources
    /// must have been the same.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub retain_group: String,
    /// Set if the transfer is the run of a schedule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<ScheduleMark>,
}

/// Marks a send as the run of a schedule. Its receiver reports the schedule as overdue if no later run succeeds in time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ScheduleMark {
    /// The name of the schedule, of at most 64 bytes.
    pub name: String,
    /// The time within which the next run must succeed.
    pub success_within_seconds: u64,
}

/// Marks a send as a batch of a watch. The receiver refuses it if the destination is not the one that earlier batches
/// used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct WatchMark {
    /// A random number that all batches of the watch share.
    pub key: u64,
    /// The batch compares everything, so it may create the destination.
    pub is_full: bool,
}

/// A filter rule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SyncRule {
    /// The action for a matching name.
    pub action: RuleAction,
    /// An rsync pattern.
    pub pattern: PathText,
    /// The rule applies to the names that the pattern does not match.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub negated: bool,
}

mirrored! {
    /// The action of a filter rule.
    pub enum RuleAction = wire::RuleAction {
        /// Both `show` and `risk`.
        Include,
        /// Both `hide` and `protect`.
        Exclude,
        /// The entry is sent.
        Show,
        /// The entry is not sent.
        Hide,
        /// The entry may be deleted.
        Risk,
        /// The entry is not deleted.
        Protect,
    }
}

/// Declares the JSON types of the flags in the table of options. Flags sort by their wire bits.
macro_rules! declare_flags {
    ($($(#[$meta:meta])* $list:ident { $($name:ident = $bit:literal, $help:literal;)* })*) => {$(
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
        #[serde(rename_all = "snake_case")]
        pub enum $list {
            $(#[doc = $help] $name = discriminant($bit),)*
        }

        impl From<$list> for wire::SyncFlag {
            fn from(flag: $list) -> Self {
                match flag {
                    $($list::$name => Self::$name,)*
                }
            }
        }

        impl TryFrom<Opt> for $list {
            type Error = ();

            fn try_from(option: Opt) -> Result<Self, ()> {
                match option {
                    $(Opt::$name => Ok(Self::$name),)*
                    _ => Err(()),
                }
            }
        }
    )*};
}
dwcp_abi::with_api_flags!(declare_flags);

/// A client may cast a flag to a number, so the extra flags of release 0.3.0 keep the numbers 0 to 12.
const fn discriminant(wire_bit: isize) -> isize {
    match wire_bit {
        33..=44 => wire_bit - 33,
        48 => 12,
        _ => wire_bit,
    }
}
const _: () = assert!(SyncExtraFlag::SafeLinks as u8 == 0 && SyncExtraFlag::ItemizeUnchanged as u8 == 12);

impl SyncOptions {
    /// Whether none is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a flag is set.
    #[must_use]
    pub fn has(&self, flag: SyncFlag) -> bool {
        self.flags.contains(&flag)
    }

    /// Whether one of the further flags is set.
    #[must_use]
    pub fn has_extra(&self, flag: SyncExtraFlag) -> bool {
        self.extra_flags.contains(&flag)
    }

    /// The flags of both lists, as they travel.
    pub fn wire_flags(&self) -> impl Iterator<Item = wire::SyncFlag> {
        let basic = self.flags.iter().map(|flag| wire::SyncFlag::from(*flag));
        basic.chain(self.extra_flags.iter().map(|flag| wire::SyncFlag::from(*flag)))
    }

    /// Whether only listed paths are sent.
    #[must_use]
    pub fn has_paths(&self) -> bool {
        !self.paths.is_empty() || self.long_list.is_some()
    }

    /// Whether an option with a value needs further records in the job's lists.
    #[must_use]
    pub fn has_extra_values(&self) -> bool {
        !self.rule_texts.is_empty()
            || self.temp_dir.is_some()
            || !self.usermap.is_empty()
            || !self.groupmap.is_empty()
    }

    pub(crate) fn check_values(&self) -> Result<(), String> {
        let suffix = self.suffix.as_ref().map_or(&[][..], PathText::as_bytes);
        if suffix.contains(&b'/') || suffix.len() >= COMPONENT_BYTES_MAX {
            return Err(format!(
                "--suffix must be shorter than {COMPONENT_BYTES_MAX} bytes and have no slash"
            ));
        }
        let is_name = |name: &String| (1..=OWNER_NAME_BYTES_MAX).contains(&name.len());
        if !self.user.iter().chain(&self.group).all(is_name) {
            return Err(format!("--chown: a user or group has 1 to {OWNER_NAME_BYTES_MAX} bytes"));
        }
        if let Some(error) = mode_changes(self.chmod.as_bytes()).find_map(Result::err) {
            return Err(format!("--chmod: {error}"));
        }
        if self.schedule.as_ref().is_some_and(|mark| !(1..=64).contains(&mark.name.len())) {
            return Err("sync.schedule.name must have 1 to 64 bytes".to_owned());
        }
        if self.link_dest.len() > LINK_DEST_MAX {
            return Err(format!(
                "--link-dest, --compare-dest or --copy-dest may be given at most {LINK_DEST_MAX} times"
            ));
        }
        for (option, map) in [("--usermap", &self.usermap), ("--groupmap", &self.groupmap)] {
            if let Some(error) = owner_mappings(map.as_bytes()).find_map(Result::err) {
                return Err(format!("{option}: {error}"));
            }
        }
        for text in &self.rule_texts {
            check_rule_text(text.as_bytes())
                .map_err(|why| format!("the rule '{text}' cannot be used: {why}"))?;
        }
        for rule in &self.rules {
            Filter::Exclude(rule.pattern.clone()).check().map_err(|refused| refused.to_string())?;
        }
        if self.long_list.is_some() && !self.paths.is_empty() {
            return Err("sync.long_list cannot be combined with sync.paths".to_owned());
        }
        let leaves = |path: &&PathText| path.as_bytes().split(|byte| *byte == b'/').any(|name| name == b"..");
        match self.paths.iter().flatten().find(leaves) {
            Some(path) => Err(format!("the relative path '{path}' must not contain `..`")),
            None => Ok(()),
        }
    }
}

fn check_rule_text(text: &[u8]) -> Result<(), String> {
    let rule = RuleText::parse(text).map_err(|error| error.to_string())?;
    match rule.kind {
        RuleKind::DirMerge => Ok(()),
        RuleKind::Include | RuleKind::Exclude if !rule.has(Modifier::Cvs) => {
            PatternText::parse(rule.pattern).map(drop).map_err(|error| error.to_string())
        }
        RuleKind::Include | RuleKind::Exclude | RuleKind::Merge | RuleKind::Clear => {
            Err("only the command expands it; list the rules that it stands for".to_owned())
        }
    }
}

/// Whether the clauses of `--chmod` give files a set-ID bit.
#[must_use]
pub fn chmod_grants_set_id(chmod: &str) -> bool {
    wire::granted_set_id_bits(mode_changes(chmod.as_bytes()).flatten()) != 0
}

/// The syntax of filter rules, for programs that read rsync's command line.
pub mod rule_syntax {
    pub use dwcp_abi::wire::{CVS_IGNORED, Modifier, Modifiers, RuleError, RuleKind, RuleText};
}
