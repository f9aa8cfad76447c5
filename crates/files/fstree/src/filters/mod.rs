//! Include and exclude rules. As in rsync, the first matching rule decides. The scanner checks each name and never
//! enters an excluded directory. The receiver checks each name that it would delete.
mod first_versions;
mod index;
mod list;
mod pattern;
mod per_directory;
mod rule_file_names;

use std::cell::LazyCell;
use std::sync::Arc;

use dwcp_abi::wire::{
    FilterAction, ListRecord, Modifier, Modifiers, PatternText, RuleAction, RuleKind, RuleText, SyncFlag,
    SyncRule, filter_rules, list_records,
};

use crate::paths::temp_name::Escaped;
use crate::sync_spec::SyncSpec;
pub(crate) use first_versions::FirstVersions;
pub(crate) use list::Parent;
use list::{ListBuilder, Name, Segment};
pub(crate) use pattern::Pattern;
pub(crate) use per_directory::{DirectoryRules, MergeFiles};
pub(crate) use rule_file_names::RuleFileNames;

/// An ordered list of rules, empty by default.
#[derive(Debug, Default)]
pub struct Filters {
    segments: Vec<Segment>,
    /// The job's `dir-merge` rules, before any file is read.
    unread: DirectoryRules,
    attributes: AttributeFilter,
    audience: Audience,
    /// A name that the job's own rules exclude stays excluded, whatever a per-directory rule says.
    distrusts_merge_files: bool,
}

/// The rules with the modifier `x`, which select extended attributes by name.
#[derive(Debug, Clone, Default)]
pub(crate) struct AttributeFilter(Arc<Vec<Segment>>);

/// The end of a job that applies the rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// Excluded names are not sent.
    Sender,
    /// Excluded names are not deleted.
    Receiver,
}

/// Selects the rules that an end of a job applies.
#[derive(Debug, Clone, Copy, Default)]
enum Audience {
    #[default]
    Sender,
    Receiver,
    /// With `--delete-excluded`, the receiver applies only the rules that name its side.
    ReceiverDeletingExcluded,
}

impl Filters {
    /// Whether there are no rules.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// Whether there are `dir-merge` rules.
    #[must_use]
    pub fn has_merges(&self) -> bool {
        self.unread.has_merges()
    }

    /// Parses a list of rules from the operator or a peer.
    ///
    /// # Errors
    /// A message that names the invalid pattern and the reason, or the limit of [`filter_rules`] that the list exceeds.
    pub fn parse(list: &[u8]) -> Result<Self, String> {
        Self::for_side(Side::Sender, &SyncSpec::default(), list)
    }

    /// Parses the rules of `sync` and then those of `list`, and keeps those that apply to `side`.
    ///
    /// # Errors
    /// As [`Filters::parse`].
    pub fn for_side(side: Side, sync: &SyncSpec, list: &[u8]) -> Result<Self, String> {
        let audience = match side {
            Side::Sender => Audience::Sender,
            Side::Receiver if sync.has(SyncFlag::DeleteExcluded) => Audience::ReceiverDeletingExcluded,
            Side::Receiver => Audience::Receiver,
        };
        let unusable = |error| format!("the job's filters cannot be used: {error}");
        let mut filters = Self { audience, ..Self::default() };
        let mut builder = ListBuilder::default();
        let mut attributes = ListBuilder::default();
        for record in list_records(&sync.lists) {
            let rule = match record.map_err(unusable)? {
                ListRecord::Rule(rule) => plain_rule(rule),
                ListRecord::RuleText(text) => RuleText::parse(text)
                    .map_err(|error| format!("the rule '{}' cannot be used: {error}", Escaped(text)))?,
                ListRecord::Selection(_)
                | ListRecord::Path(_)
                | ListRecord::LongList(_)
                | ListRecord::Snapshot(_)
                | ListRecord::Schedule(_)
                | ListRecord::Source(_)
                | ListRecord::DigestBytes(_)
                | ListRecord::TempDir(_)
                | ListRecord::UserMap(_)
                | ListRecord::GroupMap(_) => continue,
            };
            filters.add(if rule.has(Modifier::Xattr) { &mut attributes } else { &mut builder }, rule)?;
        }
        for rule in filter_rules(list) {
            let rule = rule.map_err(unusable)?;
            let kind =
                if rule.action == FilterAction::Include { RuleKind::Include } else { RuleKind::Exclude };
            filters
                .add(&mut builder, RuleText { kind, modifiers: Modifiers::NONE, pattern: rule.pattern })?;
        }
        let attributes = AttributeFilter(Arc::new(attributes.finish()?));
        Ok(Self { segments: builder.finish()?, attributes, ..filters })
    }

    pub(crate) fn attributes(&self) -> AttributeFilter {
        self.attributes.clone()
    }

    /// The rules as both ends of a fetch apply them. The merge files of a fetch come from the peer, so they must not
    /// override what the user has excluded, unless the user trusts the sender.
    #[must_use]
    pub fn for_fetch(self, sync: &SyncSpec) -> Self {
        Self { distrusts_merge_files: !sync.has(SyncFlag::TrustSender), ..self }
    }

    fn add(&mut self, builder: &mut ListBuilder, rule: RuleText<'_>) -> Result<(), String> {
        match rule.kind {
            RuleKind::Include | RuleKind::Exclude => {
                PatternText::parse(rule.pattern).map_err(|error| {
                    format!("the pattern '{}' cannot be used: {error}", Escaped(rule.pattern))
                })?;
                self.audience.add_pattern(builder, rule);
                Ok(())
            }
            RuleKind::DirMerge => self.unread.add_merge(self.audience, builder, rule),
            // A merge rule would let a peer name any file of this host.
            RuleKind::Merge | RuleKind::Clear => {
                Err("a job's rules must not be `merge` or `clear`".to_owned())
            }
        }
    }

    /// Whether a directory below the destination, or one of its ancestors, is excluded as in [`Filters::exclude`].
    #[must_use]
    pub fn exclude_directory(&self, path: &[u8]) -> bool {
        let mut ends = (1..=path.len()).filter(|end| matches!(path.get(*end), None | Some(b'/')));
        ends.any(|end| self.exclude(&path[..end], || true))
    }

    /// Whether a path below the destination is excluded, whatever the per-directory merge files contain.
    /// `is_directory` is called only if a rule depends on the type.
    pub fn exclude(&self, path: &[u8], is_directory: impl FnOnce() -> bool) -> bool {
        let is_directory = LazyCell::new(is_directory);
        self.is_always_excluded(&Name { path, is_directory: &|| *is_directory, parent: Parent::Kept })
    }

    /// Whether a path is excluded. `rules` belongs to the directory that holds it.
    pub(crate) fn exclude_in(
        &self,
        rules: &DirectoryRules,
        path: &[u8],
        parent: Parent,
        is_directory: impl FnOnce() -> bool,
    ) -> bool {
        let is_directory = LazyCell::new(is_directory);
        let name = Name { path, is_directory: &|| *is_directory, parent };
        rules.versions().any(|rules| rules.decide(&self.segments, &name, path) == Some(true))
            || self.distrusts_merge_files && self.has_merges() && self.is_always_excluded(&name)
    }

    /// Whether a path that [`Filters::exclude_in`] excludes would be included with `--trust-sender`.
    pub(crate) fn is_included_by_distrusted_file(
        &self,
        rules: &DirectoryRules,
        path: &[u8],
        is_directory: impl Fn() -> bool,
    ) -> bool {
        let name = Name { path, is_directory: &is_directory, parent: Parent::Kept };
        self.distrusts_merge_files
            && self.has_merges()
            && rules.decide(&self.segments, &name, path) == Some(false)
    }

    /// Whether the job's own rules exclude a directory, if no merge file exists.
    pub(crate) fn protects_directory(&self, path: &[u8]) -> bool {
        self.exclude_in(&self.unread, path, Parent::Kept, || true)
    }

    /// The rules for a name to which no merge file applies.
    pub(crate) fn before_merge_files(&self) -> &DirectoryRules {
        &self.unread
    }

    fn is_always_excluded(&self, name: &Name<'_>) -> bool {
        let decision = self.segments.iter().find_map(|segment| match segment {
            Segment::Rules(run) => run.decide(name, name.path),
            // A file that precedes the excluding rule could include the name.
            Segment::Merge(index) if !self.distrusts_merge_files && self.unread.may_include(*index) => {
                Some(false)
            }
            Segment::Merge(_) => None,
        });
        decision == Some(true)
    }
}

impl AttributeFilter {
    pub(crate) fn excludes(&self, attribute: &[u8]) -> bool {
        let name = Name { path: attribute, is_directory: &|| false, parent: Parent::Kept };
        DirectoryRules::default().decide(&self.0, &name, attribute) == Some(true)
    }
}

impl Audience {
    /// Adds an include or exclude rule if this end applies it.
    fn add_pattern(self, builder: &mut ListBuilder, rule: RuleText<'_>) {
        let is_general = !rule.modifiers.has_side();
        let applies = self.is_named_by(rule) || is_general && !matches!(self, Self::ReceiverDeletingExcluded);
        if applies && rule.kind == RuleKind::Include {
            builder.include(rule.modifiers, rule.pattern);
        } else if applies {
            builder.exclude(rule.modifiers, rule.pattern);
        }
    }

    fn is_named_by(self, rule: RuleText<'_>) -> bool {
        match self {
            Self::Sender => rule.has(Modifier::Sender),
            Self::Receiver | Self::ReceiverDeletingExcluded => rule.has(Modifier::Receiver),
        }
    }
}

fn plain_rule(rule: SyncRule<'_>) -> RuleText<'_> {
    let (kind, side): (_, &[u8]) = match rule.action {
        RuleAction::Include => (RuleKind::Include, b""),
        RuleAction::Exclude => (RuleKind::Exclude, b""),
        RuleAction::Show => (RuleKind::Include, b"s"),
        RuleAction::Hide => (RuleKind::Exclude, b"s"),
        RuleAction::Risk => (RuleKind::Include, b"r"),
        RuleAction::Protect => (RuleKind::Exclude, b"r"),
    };
    let negation = if rule.is_negated { Modifiers::of(b"!") } else { Modifiers::NONE };
    RuleText { kind, modifiers: Modifiers::of(side).union(negation), pattern: rule.pattern }
}
