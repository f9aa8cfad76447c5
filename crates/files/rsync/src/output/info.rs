//! How much `dwcp sync` prints: the levels of rsync's `--info`, which `-v`, `--stats` and `--progress` set too.
use dwcp_terminal::exit::CliError;
use dwcp_terminal::output::plain;

/// The level of each flag that has an effect. Level 0 prints nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Info {
    pub(crate) backup: u8,
    pub(crate) del: u8,
    pub(crate) flist: u8,
    /// Level 1 lists the changed entries, and level 2 also the unchanged ones.
    pub(crate) name: u8,
    pub(crate) nonreg: u8,
    /// Under the name `rsync`, level 1 describes each file, and level 2 the whole transfer.
    pub(crate) progress: u8,
    pub(crate) skip: u8,
    /// Level 1 prints the totals, and level 2 also the counts.
    pub(crate) stats: u8,
}

impl Info {
    /// Applies one flag of `--info`, such as `name2`.
    pub(crate) fn set(&mut self, flag: &str) -> Result<(), CliError> {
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
pub(crate) const INFO_HELP: &str = "\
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
