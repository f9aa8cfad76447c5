//! `dir-merge`: rules that are read from a file in each directory (rsync(1), "MERGE-FILE FILTER RULES"). The sender
//! reads the files of the source, and a deleting receiver reads those of the destination.
//!
//! The files are untrusted. A symbolic link is never followed to one, their size is limited, and no message quotes
//! them. A file that exists but cannot be used is an error, because its rules may be all that hides or protects a name.
use std::fs::File;
use std::io::Read as _;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;

use dwcp_abi::wire::{
    CVS_IGNORED, ErrorCode, Modifier, Modifiers, PatternError, PatternText, RuleKind, RuleText,
};
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::fstatat;

use super::first_versions::FirstVersions;
use super::list::{ListBuilder, Name, Segment};
use super::{Audience, Filters, RuleFileNames};
use crate::error::{EntryError, refusal};
use crate::own_files::OwnFiles;
use crate::paths::beneath::open_inside;
use crate::paths::export::{Cursor, ExportDirectory};
use crate::paths::regular::{is_regular, open_leaf};
use crate::paths::temp_name::split;

/// The per-directory rules that apply to the entries of one directory.
#[derive(Debug, Clone, Default)]
pub(crate) struct DirectoryRules {
    /// The job's `dir-merge` rules, and then those that merge files have added.
    merges: Vec<Merge>,
    /// The size of the files that were read for this directory and its ancestors.
    bytes: usize,
    /// At a receiver: the rules as they were before the job. Either version protects a name.
    before_job: Option<Arc<Self>>,
    /// Set in the rules of `before_job`.
    first_versions: Option<FirstVersions>,
    /// Set at the sender of a move.
    file_names: Option<RuleFileNames>,
    /// The names that a rule selects would reveal the words in these files.
    own_files: OwnFiles,
}

/// Which merge files of a directory are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MergeFiles {
    All,
    /// The directory is not transferred itself, so only the rules with a leading slash apply to it.
    OfParents,
}

/// A `dir-merge` rule.
#[derive(Debug, Clone)]
struct Merge {
    name: Arc<[u8]>,
    modifiers: Modifiers,
    reads_parents: bool,
    /// The nearest file of this name that applies.
    nearest: Option<Arc<MergeFile>>,
}

#[derive(Debug)]
struct MergeFile {
    segments: Vec<Segment>,
    location: Location,
    /// The next file up the tree, whose rules follow.
    inherited: Option<Arc<MergeFile>>,
}

/// The directory of a merge file, at which its anchored patterns start.
#[derive(Debug, Clone)]
enum Location {
    /// It has this path below the root of the transfer.
    Inside(Vec<u8>),
    /// This path, which ends with a slash, leads from it down to the root of the transfer.
    Above(Vec<u8>),
}

/// Parses one merge file, and the files that it merges.
struct FileParser<'a> {
    audience: Audience,
    directory: BorrowedFd<'a>,
    location: &'a Location,
    rules: &'a mut DirectoryRules,
    builder: ListBuilder,
    /// The file has removed the inherited rules.
    is_cleared: bool,
}

impl Filters {
    /// Returns a set that collects the names of the merge files that are read from now on.
    pub(crate) fn collect_file_names(&mut self) -> RuleFileNames {
        self.unread.file_names.get_or_insert_default().clone()
    }

    /// The rules of the directories above the root of a transfer. `root` has the root's components, below the export
    /// if there is one.
    pub(crate) fn rules_above(
        &self,
        export: Option<&ExportDirectory>,
        root: &[&[u8]],
        own_files: &OwnFiles,
    ) -> Result<DirectoryRules, EntryError> {
        let mut rules = DirectoryRules { own_files: own_files.clone(), ..self.unread.clone() };
        if !rules.merges.iter().any(|merge| merge.reads_parents) {
            return Ok(rules);
        }
        let root = without_parent_references(root);
        // If the path cannot be followed, opening the source or the destination reports that.
        let Ok(mut cursor) = Cursor::new(export) else { return Ok(rules) };
        for (depth, component) in root.iter().enumerate() {
            let location = Location::Above([&root[depth..].join(&b'/')[..], b"/"].concat());
            rules =
                rules.read(self.audience, cursor.directory().as_fd(), &location, MergeFiles::OfParents)?;
            if cursor.enter(component).is_err() {
                break;
            }
        }
        Ok(rules)
    }

    /// The rules of the directory at `path` below the root of a transfer, given those of its parent.
    pub(crate) fn enter(
        &self,
        parent: &DirectoryRules,
        directory: impl AsFd,
        path: &[u8],
        files: MergeFiles,
    ) -> Result<DirectoryRules, EntryError> {
        if !parent.has_merges() {
            return Ok(DirectoryRules::default());
        }
        parent.read(self.audience, directory.as_fd(), &Location::Inside(path.to_vec()), files)
    }
}

impl DirectoryRules {
    /// Rules that, in the directories below, also apply each file as it was when it was first read.
    pub(crate) fn remembering(self, first_versions: FirstVersions) -> Self {
        let before_job = Self { first_versions: Some(first_versions), ..self.clone() };
        Self { before_job: self.has_merges().then(|| Arc::new(before_job)), ..self }
    }

    pub(super) fn versions(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(self.before_job.as_deref())
    }

    pub(super) fn has_merges(&self) -> bool {
        !self.merges.is_empty()
    }

    /// Whether the files of a `dir-merge` rule can have include rules.
    pub(super) fn may_include(&self, index: usize) -> bool {
        !self.merges[index].modifiers.has(Modifier::Excludes)
    }

    /// Adds a `dir-merge` rule to a list.
    pub(super) fn add_merge(
        &mut self,
        audience: Audience,
        builder: &mut ListBuilder,
        rule: RuleText<'_>,
    ) -> Result<(), String> {
        let name = rule.file_name();
        exclude_merge_file(audience, builder, rule);
        let is_for_other_side = rule.modifiers.has_side() && !audience.is_named_by(rule);
        // As in rsync, a repeated name has no effect. A file therefore cannot merge itself in every directory.
        if is_for_other_side || self.merges.iter().any(|merge| *merge.name == *name) {
            return Ok(());
        }
        if self.merges.len() == MERGES_MAX {
            return Err(format!("there are more than {MERGES_MAX} dir-merge rules; use fewer names"));
        }
        let reads_parents = rule.pattern.starts_with(b"/");
        self.merges.push(Merge {
            name: name.into(),
            modifiers: rule.modifiers,
            reads_parents,
            nearest: None,
        });
        builder.merge(self.merges.len() - 1)
    }

    /// Whether the first rule of a list that applies to an entry excludes it; `None` if no rule applies.
    pub(super) fn decide(&self, segments: &[Segment], name: &Name<'_>, anchored_path: &[u8]) -> Option<bool> {
        segments.iter().find_map(|segment| match segment {
            Segment::Rules(run) => run.decide(name, anchored_path),
            // A file refers only to rules that were added after its own, so the recursion ends.
            Segment::Merge(index) => {
                let nearest = self.merges.get(*index)?.nearest.as_deref();
                let mut files = std::iter::successors(nearest, |file| file.inherited.as_deref());
                files.find_map(|file| self.decide_by_file(file, name))
            }
        })
    }

    fn decide_by_file(&self, file: &MergeFile, name: &Name<'_>) -> Option<bool> {
        match &file.location {
            Location::Inside(directory) if directory.is_empty() => {
                self.decide(&file.segments, name, name.path)
            }
            Location::Inside(directory) => {
                self.decide(&file.segments, name, name.path.get(directory.len() + 1..)?)
            }
            Location::Above(down) => self.decide(&file.segments, name, &[down, name.path].concat()),
        }
    }

    /// The rules of a subdirectory.
    fn read(
        &self,
        audience: Audience,
        directory: BorrowedFd<'_>,
        location: &Location,
        files: MergeFiles,
    ) -> Result<Self, EntryError> {
        let mut rules = self.clone();
        if let Some(before_job) = &self.before_job {
            rules.before_job = Some(Arc::new(before_job.read(audience, directory, location, files)?));
        }
        // A file can add merge rules, whose files in this directory are then read too.
        let mut index = 0;
        while let Some(mut merge) = rules.merges.get(index).cloned() {
            if merge.modifiers.has(Modifier::NotInherited) {
                merge.nearest = None;
            }
            if files == MergeFiles::All || merge.reads_parents {
                let builder = ListBuilder::default();
                let parser = FileParser {
                    audience,
                    directory,
                    location,
                    rules: &mut rules,
                    builder,
                    is_cleared: false,
                };
                merge.nearest = parser.parse(&merge).map_err(|why| location.error(&merge.name, &why))?;
            }
            rules.merges[index] = merge;
            index += 1;
        }
        Ok(rules)
    }
}

impl FileParser<'_> {
    /// Returns the nearest file of a merge rule: the one in this directory, or else the inherited one.
    fn parse(mut self, merge: &Merge) -> Result<Option<Arc<MergeFile>>, String> {
        let Some(text) = self.read_file(&merge.name)? else { return Ok(merge.nearest.clone()) };
        self.add_lines(&text, merge.modifiers, 0)?;
        let inherited = if self.is_cleared { None } else { merge.nearest.clone() };
        Ok(Some(Arc::new(MergeFile {
            segments: self.builder.finish()?,
            location: self.location.clone(),
            inherited,
        })))
    }

    /// Reads a file at or below the directory. Returns `None` if it does not exist.
    fn read_file(&mut self, path: &[u8]) -> Result<Option<Vec<u8>>, String> {
        let read = || read_text(self.directory, path, &self.rules.own_files);
        let text = match (&self.rules.first_versions, self.location) {
            (Some(first_versions), Location::Inside(directory)) => {
                first_versions.get(directory, path, read)?
            }
            (Some(_), Location::Above(_)) | (None, _) => read()?,
        };
        let Some(text) = text else { return Ok(None) };
        self.rules.file_names.iter().for_each(|names| names.insert(path));
        // Each file has a minimum cost, so that many empty files cannot take unlimited time.
        self.rules.bytes += text.len().max(FILE_BYTES_MIN);
        if self.rules.bytes > BYTES_MAX {
            return Err(format!(
                "the merge files of a directory and its ancestors exceed {} MiB",
                BYTES_MAX >> 20
            ));
        }
        Ok(Some(text))
    }

    fn add_lines(&mut self, text: &[u8], modifiers: Modifiers, depth: usize) -> Result<(), String> {
        // The line of the outermost file is enough to find the others.
        let located = |number, why: String| if depth == 0 { format!("line {number}: {why}") } else { why };
        let lines = dwcp_rule_file::lines(text).map_err(|bad| located(bad.number, bad.fault.to_string()))?;
        for (number, line) in lines {
            for rule in modifiers.rules_in(&line) {
                let rule = rule.map_err(|error| located(number, error.to_string()))?;
                for reading in dwcp_rule_file::readings(rule) {
                    self.add(reading, depth).map_err(|why| located(number, why))?;
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, rule: RuleText<'_>, depth: usize) -> Result<(), String> {
        match rule.kind {
            RuleKind::Include | RuleKind::Exclude if rule.has(Modifier::Xattr) => {
                return Err("a rule for extended attributes must be on the command line".to_owned());
            }
            RuleKind::Exclude if rule.has(Modifier::Cvs) => {
                self.add_lines(CVS_IGNORED, rule.modifiers.union(Modifiers::of(b"-wp")), depth + 1)?;
            }
            RuleKind::Include | RuleKind::Exclude => match PatternText::parse(rule.pattern) {
                Ok(_) => self.audience.add_pattern(&mut self.builder, rule),
                // rsync accepts a lone slash, which matches nothing.
                Err(PatternError::Empty) => {}
                Err(error) => return Err(error.to_string()),
            },
            RuleKind::Clear => {
                self.builder = ListBuilder::default();
                self.is_cleared = true;
            }
            RuleKind::DirMerge => self.rules.add_merge(self.audience, &mut self.builder, rule)?,
            RuleKind::Merge => self.merge(rule, depth)?,
        }
        Ok(())
    }

    fn merge(&mut self, rule: RuleText<'_>, depth: usize) -> Result<(), String> {
        if depth >= DEPTH_MAX {
            return Err(format!(
                "the merge-file include depth limit is {DEPTH_MAX}; does a file merge itself?"
            ));
        }
        if rule.pattern.starts_with(b"/")
            || rule.pattern.split(|byte| *byte == b'/').any(|name| name == b"..")
        {
            return Err("it may merge only files at or below its own directory".to_owned());
        }
        exclude_merge_file(self.audience, &mut self.builder, rule);
        let text = self.read_file(rule.pattern)?.ok_or("the file that it merges does not exist")?;
        self.add_lines(&text, rule.modifiers, depth + 1)
    }
}

impl Location {
    fn error(&self, name: &[u8], why: &str) -> EntryError {
        let path = match self {
            Self::Inside(directory) if directory.is_empty() => name.to_vec(),
            Self::Inside(directory) => [directory, &b"/"[..], name].concat(),
            Self::Above(down) => {
                let levels = down.iter().filter(|byte| **byte == b'/').count();
                [&b"../".repeat(levels), name].concat()
            }
        };
        EntryError::new(ErrorCode::Io, &path, &format!("this file of filter rules cannot be used: {why}"))
    }
}

fn read_text(from: BorrowedFd<'_>, path: &[u8], own_files: &OwnFiles) -> Result<Option<Vec<u8>>, String> {
    let (parent, leaf) = split(path);
    let failed = |errno: Errno| format!("cannot read it: {}", errno.desc());
    let inner = (!parent.is_empty()).then(|| open_inside(from, parent)).transpose();
    let inner = inner.map_err(failed)?;
    let directory = inner.as_ref().map_or(from, AsFd::as_fd);
    match fstatat(directory, leaf, AtFlags::AT_SYMLINK_NOFOLLOW) {
        Err(Errno::ENOENT) => return Ok(None),
        Err(errno) => return Err(failed(errno)),
        Ok(stat) if !is_regular(&stat) => return Err(NOT_REGULAR.to_owned()),
        Ok(_) => {}
    }
    own_files.check_entry(directory, leaf).map_err(|errno| refusal(errno, "read it", path).reason)?;
    let file = File::from(open_leaf(directory, leaf).map_err(failed)?);
    let mut text = Vec::new();
    // The extra byte tells a file that is too long from one that just fits.
    let read = file.take(BYTES_MAX as u64 + 1).read_to_end(&mut text);
    read.map_err(|error| format!("cannot read it: {error}"))?;
    Ok(Some(text))
}

/// Applies the modifier `e`.
fn exclude_merge_file(audience: Audience, builder: &mut ListBuilder, rule: RuleText<'_>) {
    if rule.has(Modifier::ExcludesFile) {
        let pattern = rule.file_name();
        audience
            .add_pattern(builder, RuleText { kind: RuleKind::Exclude, modifiers: Modifiers::NONE, pattern });
    }
}

/// Resolves `..` by name, as rsync does for this purpose.
fn without_parent_references<'a>(components: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let mut resolved = Vec::new();
    for component in components {
        if *component == b".." {
            resolved.pop();
        } else {
            resolved.push(*component);
        }
    }
    resolved
}

const MERGES_MAX: usize = 64;
const DEPTH_MAX: usize = 16;
/// The limit on the files that apply to one directory. Their rules take up to fifty times as much memory.
const BYTES_MAX: usize = 2 << 20;
const FILE_BYTES_MIN: usize = 256;
const NOT_REGULAR: &str =
    "it is not a regular file, and symbolic links to rules are not followed; replace it with a copy";
