//! How much `dwcp sync` prints: the levels of rsync's `--info`, which `-v`, `--stats` and `--progress` set too.
use crate::exit::CliError;
use crate::output::plain;
use crate::rsync_options::{Opt, Settings};

/// The level of each flag that has an effect. Level 0 prints nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Info {
    pub(super) backup: u8,
    pub(super) del: u8,
    pub(super) flist: u8,
    /// Level 1 lists the changed entries, and level 2 also the unchanged ones.
    pub(super) name: u8,
    pub(super) nonreg: u8,
    /// Under the name `rsync`, level 1 describes each file, and level 2 the whole transfer.
    pub(super) progress: u8,
    pub(super) skip: u8,
    /// Level 1 prints the totals, and level 2 also the counts.
    pub(super) stats: u8,
}

impl Info {
    /// `verbosity` is the number of `-v`. As in rsync, `--info` overrides the other options wherever it stands.
    pub(super) fn new(settings: &Settings, verbosity: u8) -> Result<Self, CliError> {
        let verbosity = if settings.has(Opt::NotVerbose) { 0 } else { verbosity };
        // In rsync, `--progress` also lists the files.
        let listing = verbosity.max((crate::multicall::is_rsync() && settings.has(Opt::Progress)).into());
        let mut info = Self {
            backup: verbosity.saturating_sub(1),
            del: verbosity,
            flist: listing,
            name: listing,
            nonreg: 1,
            progress: settings.has(Opt::Progress).into(),
            skip: verbosity.saturating_sub(1),
            stats: if settings.has(Opt::Stats) { 2 } else { verbosity.min(1) },
        };
        for flags in settings.all(Opt::Info) {
            let flags = flags.to_string_lossy().to_lowercase();
            flags.split(',').filter(|flag| !flag.is_empty()).try_for_each(|flag| info.set(flag))?;
        }
        Ok(info)
    }

    fn set(&mut self, flag: &str) -> Result<(), CliError> {
        let name = flag.trim_end_matches(|character: char| character.is_ascii_digit());
        let level = if name == flag { 1 } else { flag[name.len()..].parse().unwrap_or(u8::MAX) };
        match name {
            "backup" => self.backup = level,
            "del" => self.del = level,
            "flist" => self.flist = level,
            "name" => self.name = level,
            "nonreg" => self.nonreg = level,
            "progress" => self.progress = level,
            "skip" => self.skip = level,
            "stats" => self.stats = level,
            "all" => *self = Self::all(level),
            "none" => *self = Self::all(0),
            "copy" | "misc" | "mount" | "remove" | "symsafe" => {}
            _ => {
                return Err(CliError::usage(format!("--info: '{}' is not a flag", plain(flag)))
                    .with_hint("`--info=help` lists the flags"));
            }
        }
        Ok(())
    }

    fn all(level: u8) -> Self {
        Self {
            backup: level,
            del: level,
            flist: level,
            name: level,
            nonreg: level,
            progress: level,
            skip: level,
            stats: level,
        }
    }
}

/// The answer to `--info=help`.
pub(super) const HELP: &str = "\
A digit after a flag is its level. The default is 1, and 0 turns the flag off.

BACKUP     List the backups of replaced and deleted files
DEL        List deletions
FLIST      Under the name rsync, print the line that precedes the list of changes
NAME       List 1) changed entries, 2) also unchanged ones
NONREG     List skipped entries of types that are not transferred (on by default)
PROGRESS   Show the progress; under the name rsync, of 1) each file, 2) the whole transfer
SKIP       List the entries that --update, --existing and --ignore-existing skip
STATS      Print 1) the totals, 2) also the counts
ALL        Set all flags, as in all2
NONE       Turn all flags off

COPY, MISC, MOUNT, REMOVE, SYMSAFE and all flags of --debug are accepted, and print nothing.
";
