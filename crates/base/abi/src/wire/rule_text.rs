//! The syntax of filter rules, which follows rsync (rsync(1), "FILTER RULES"): `NAME[,MODIFIERS] PATTERN`.
//!
//! The command parses `--filter` and its merge files with this code, and the dataplane parses the rules of a job and
//! the per-directory merge files. It does not validate patterns; [`super::PatternText`] does.
use core::fmt;

/// A rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RuleText<'a> {
    /// What the rule does.
    pub kind: RuleKind,
    /// The modifiers, including the side that a name such as `protect` implies.
    pub modifiers: Modifiers,
    /// The pattern, or the name of the merge file.
    pub pattern: &'a [u8],
}

/// What a rule does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleKind {
    /// It includes the matching names.
    Include,
    /// It excludes the matching names. With [`Modifier::Cvs`], it stands for the names that CVS ignores.
    Exclude,
    /// It stands for the rules in a file.
    Merge,
    /// It stands for the rules in the file of this name in each directory.
    DirMerge,
    /// It removes the earlier rules.
    Clear,
}

/// A modifier of a rule. Its number is its position in the letters `!srp-+enwCx`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Modifier {
    /// `!`: the rule applies to the names that the pattern does not match.
    Negated,
    /// `s`: the rule applies at the sender.
    Sender,
    /// `r`: the rule applies at the receiver.
    Receiver,
    /// `p`: the rule does not apply inside a directory that is being deleted.
    Perishable,
    /// `-`: the file has only patterns, which exclude.
    Excludes,
    /// `+`: the file has only patterns, which include.
    Includes,
    /// `e`: the file itself is excluded.
    ExcludesFile,
    /// `n`: subdirectories do not inherit the file's rules.
    NotInherited,
    /// `w`: white space separates the file's rules, and it has no comments.
    Words,
    /// `C`: the file has the format of `.cvsignore`.
    Cvs,
    /// `x`: the rule applies to the names of extended attributes instead of paths.
    Xattr,
}

/// A set of [`Modifier`]s.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Modifiers(u16);

/// Why a rule is invalid. The messages do not quote the rule, because it may come from a file that the reader of the
/// message may not see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleError {
    /// The text does not start with the name of a rule.
    UnknownName,
    /// The rule does not take this modifier, or DWCP does not support it.
    Modifier(u8),
    /// The rule needs a pattern.
    NoPattern,
    /// The rule takes no pattern.
    UnexpectedPattern,
    /// Both the rule and the merge rule of its file specify a side.
    SecondSide,
    /// The name of a per-directory merge file is a path.
    MergePath,
}

impl<'a> RuleText<'a> {
    /// Parses a rule.
    ///
    /// # Errors
    /// [`RuleError`].
    pub fn parse(text: &'a [u8]) -> Result<Self, RuleError> {
        let head_length = text.iter().position(|byte| b" _".contains(byte)).unwrap_or(text.len());
        let (short_name, letters) = split_name(&text[..head_length]).ok_or(RuleError::UnknownName)?;
        let (kind, implied, allowed): (_, &[u8], &[u8]) = match short_name {
            b'+' => (RuleKind::Include, b"", b"!srpx"),
            b'-' => (RuleKind::Exclude, b"", b"!srpCx"),
            b'S' => (RuleKind::Include, b"s", b"!p"),
            b'H' => (RuleKind::Exclude, b"s", b"!p"),
            b'R' => (RuleKind::Include, b"r", b"!p"),
            b'P' => (RuleKind::Exclude, b"r", b"!p"),
            b'.' => (RuleKind::Merge, b"", b"srp-+enwC"),
            b':' => (RuleKind::DirMerge, b"", b"srp-+enwC"),
            b'!' => (RuleKind::Clear, b"", b""),
            _ => return Err(RuleError::UnknownName),
        };
        if let Some(letter) = letters.iter().find(|letter| !allowed.contains(letter)) {
            return Err(RuleError::Modifier(*letter));
        }
        let modifiers = Modifiers::of(implied).union(Modifiers::of(letters));
        let pattern = text.get(head_length + 1..).unwrap_or_default();
        Self { kind, modifiers, pattern }.completed()
    }

    /// Applies the defaults of [`Modifier::Cvs`], and checks that the pattern suits the rule.
    fn completed(mut self) -> Result<Self, RuleError> {
        let is_cvs = self.has(Modifier::Cvs);
        let is_merge = matches!(self.kind, RuleKind::Merge | RuleKind::DirMerge);
        if is_cvs && is_merge {
            self.modifiers = self.modifiers.union(Modifiers::of(b"nw-"));
            if self.pattern.is_empty() {
                self.pattern = b".cvsignore";
            }
        }
        let takes_pattern = self.kind != RuleKind::Clear && (is_merge || !is_cvs);
        if self.has(Modifier::Excludes) && self.has(Modifier::Includes) {
            Err(RuleError::Modifier(b'+'))
        } else if takes_pattern && self.pattern.is_empty() {
            Err(RuleError::NoPattern)
        } else if !takes_pattern && !self.pattern.is_empty() {
            Err(RuleError::UnexpectedPattern)
        } else if self.kind == RuleKind::DirMerge && !is_merge_name(self.pattern) {
            Err(RuleError::MergePath)
        } else {
            Ok(self)
        }
    }

    /// Whether the rule has a modifier.
    #[must_use]
    pub const fn has(&self, modifier: Modifier) -> bool {
        self.modifiers.has(modifier)
    }

    /// The last component of a merge file's path.
    #[must_use]
    pub fn file_name(&self) -> &'a [u8] {
        self.pattern.rsplit(|byte| *byte == b'/').next().unwrap_or_default()
    }

    /// The bytes of a text that [`RuleText::parse`] turns into this rule.
    pub fn bytes(&self) -> impl Iterator<Item = u8> {
        let short_name = match self.kind {
            RuleKind::Include => b'+',
            RuleKind::Exclude => b'-',
            RuleKind::Merge => b'.',
            RuleKind::DirMerge => b':',
            RuleKind::Clear => b'!',
        };
        let letters = LETTERS.iter().enumerate().filter(|(bit, _)| self.modifiers.0 >> bit & 1 == 1);
        let head = core::iter::once(short_name).chain(letters.map(|(_, letter)| *letter));
        head.chain([b' ']).chain(self.pattern.iter().copied())
    }
}

impl Modifiers {
    /// The empty set.
    pub const NONE: Self = Self(0);

    /// The modifiers with these letters. Other letters are ignored.
    #[must_use]
    pub fn of(letters: &[u8]) -> Self {
        let bits = LETTERS.iter().enumerate().filter(|(_, letter)| letters.contains(letter));
        Self(bits.fold(0, |set, (bit, _)| set | 1 << bit))
    }

    /// Whether the set has a modifier.
    #[must_use]
    pub const fn has(self, modifier: Modifier) -> bool {
        self.0 >> modifier as u16 & 1 == 1
    }

    /// Whether the set restricts a rule to the sender, the receiver or both.
    #[must_use]
    pub const fn has_side(self) -> bool {
        self.has(Modifier::Sender) || self.has(Modifier::Receiver)
    }

    /// The modifiers that either set has.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The rules in one line of a file whose merge rule has these modifiers.
    ///
    /// # Errors
    /// An item is a [`RuleError`] for each invalid rule.
    pub fn rules_in(self, line: &[u8]) -> impl Iterator<Item = Result<RuleText<'_>, RuleError>> {
        let mut rest = line;
        core::iter::from_fn(move || {
            if !self.has(Modifier::Words) {
                let line = core::mem::take(&mut rest);
                let is_rule = !matches!(line, [] | [b'#' | b';', ..]);
                return is_rule.then(|| self.merged_rule(line));
            }
            let text = rest.trim_ascii_start();
            let mut end = word_end(text, 0);
            // The space between a rule's name and its pattern does not separate two rules.
            if self.merged_rule(&text[..end]) == Err(RuleError::NoPattern) && end < text.len() {
                end = word_end(text, end + 1);
            }
            rest = &text[end..];
            (end > 0).then(|| self.merged_rule(&text[..end]))
        })
    }

    fn merged_rule(self, text: &[u8]) -> Result<RuleText<'_>, RuleError> {
        let bare = |kind, pattern| RuleText { kind, modifiers: Self::NONE, pattern };
        let mut rule = if self.has(Modifier::Cvs) && text == b"!" {
            return Ok(bare(RuleKind::Clear, &[]));
        } else if self.has(Modifier::Excludes) {
            bare(RuleKind::Exclude, text)
        } else if self.has(Modifier::Includes) {
            bare(RuleKind::Include, text)
        } else {
            RuleText::parse(text)?
        };
        if self.has_side() && rule.modifiers.has_side() {
            return Err(RuleError::SecondSide);
        }
        if rule.kind != RuleKind::Clear {
            let inherited = Self(self.0 & Self::of(b"srp").0);
            rule.modifiers = rule.modifiers.union(inherited);
        }
        Ok(rule)
    }
}

impl fmt::Display for RuleError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownName => {
                write!(f, "it is not a filter rule; write one such as '- *.o', '+ /keep/' or 'merge FILE'")
            }
            Self::Modifier(letter) => write!(
                f,
                "the modifier '{}' is not supported; is the space before the pattern missing?",
                letter.escape_ascii()
            ),
            Self::NoPattern => write!(f, "it has no pattern; put one after a space"),
            Self::UnexpectedPattern => write!(f, "it takes no pattern; remove what follows its name"),
            Self::SecondSide => write!(f, "its merge rule already specifies a side; remove one of them"),
            Self::MergePath => write!(
                f,
                "dir-merge takes a name without a slash, or one of /.rsync-filter, /.gitignore and /.cvsignore"
            ),
        }
    }
}

impl core::error::Error for RuleError {}

/// Splits the head of a rule into its short name and the letters of its modifiers.
fn split_name(head: &[u8]) -> Option<(u8, &[u8])> {
    let by_long_name = NAMES.iter().find_map(|(long, short)| match head.strip_prefix(long.as_bytes())? {
        rest @ ([] | [b',', ..]) => Some((*short, rest)),
        _ => None,
    });
    let (short, rest) = by_long_name.or_else(|| head.split_first().map(|(short, rest)| (*short, rest)))?;
    Some((short, rest.strip_prefix(b",").unwrap_or(rest)))
}

/// A leading slash makes both ends also read the file in the directories above the transfer. A peer may not be allowed
/// to read those, so only files that exist to hold rules can be named in this way.
fn is_merge_name(name: &[u8]) -> bool {
    let is_component = !name.contains(&b'/') && !name.contains(&0) && !matches!(name, b"." | b"..");
    is_component || matches!(name, b"/.rsync-filter" | b"/.gitignore" | b"/.cvsignore")
}

fn word_end(text: &[u8], start: usize) -> usize {
    text[start..].iter().position(u8::is_ascii_whitespace).map_or(text.len(), |length| start + length)
}

/// The patterns that `--cvs-exclude` starts with, as rsync(1) lists them. White space separates them.
pub const CVS_IGNORED: &[u8] = b"RCS SCCS CVS CVS.adm RCSLOG cvslog.* tags TAGS .make.state .nse_depinfo *~ #* .#* ,* \
    _$* *$ *.old *.bak *.BAK *.orig *.rej .del-* *.a *.olb *.o *.obj *.so *.exe *.Z *.elc *.ln core .svn/ .git/ .hg/ .bzr/";

const LETTERS: &[u8] = b"!srp-+enwCx";
const NAMES: [(&str, u8); 9] = [
    ("include", b'+'),
    ("exclude", b'-'),
    ("protect", b'P'),
    ("risk", b'R'),
    ("hide", b'H'),
    ("show", b'S'),
    ("merge", b'.'),
    ("dir-merge", b':'),
    ("clear", b'!'),
];

#[cfg(test)]
mod tests {
    extern crate std;
    use super::*;
    use std::string::String;
    use std::vec::Vec;

    fn shown(rule: Result<RuleText<'_>, RuleError>) -> String {
        match rule {
            Ok(rule) => rule.bytes().map(char::from).collect(),
            Err(error) => std::format!("{error:?}"),
        }
    }

    #[test]
    fn long_and_short_names_give_the_same_rules() {
        for (text, wanted) in [
            ("exclude,! */", "-! */"),
            ("P_a b", "-r a b"),
            ("dir-merge,-_.excl", ":- .excl"),
            (":C", ":-nwC .cvsignore"),
            (":e /.rsync-filter", ":e /.rsync-filter"),
            (": /.netrc", "MergePath"),
            (": ../rules", "MergePath"),
            ("-C x", "UnexpectedPattern"),
            ("-*.o", "Modifier(42)"),
            (":+- rules", "Modifier(43)"),
            ("hide", "NoPattern"),
            ("", "UnknownName"),
        ] {
            assert_eq!(shown(RuleText::parse(text.as_bytes())), wanted, "{text}");
        }
    }

    #[test]
    fn the_modifiers_of_a_merge_rule_shape_the_rules_of_its_file() {
        for (letters, line, wanted) in [
            ("", "# - a", ""),
            ("-", "+ a b", "- + a b"),
            ("w", " - a\t+ b ! -_#c", "- a|+ b|! |- #c"),
            ("w-C", "a ! #b", "- a|! |- #b"),
            ("sp", "+ a", "+sp a"),
            ("s", "P a", "SecondSide"),
        ] {
            let rules: Vec<_> =
                Modifiers::of(letters.as_bytes()).rules_in(line.as_bytes()).map(shown).collect();
            assert_eq!(rules.join("|"), wanted, "{letters} {line}");
        }
    }
}
