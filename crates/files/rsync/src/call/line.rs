//! Splits a command line of `dwcp sync` into options and operands without validating it.
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use clap::{Arg, Args as _, Command, FromArgMatches as _};

use crate::arguments::SyncArguments;

/// The arguments of one call, in order.
pub(super) struct Line(Vec<Argument>);

/// An operand, a long option, or a group of short options.
struct Argument {
    kind: Kind,
    /// The argument, and the next one if that is its value.
    words: Vec<OsString>,
}

#[derive(PartialEq, Eq)]
enum Kind {
    Operand,
    /// The name without dashes and without a value.
    Long(Vec<u8>),
    /// The letters before any value.
    Short(Vec<u8>),
}

impl Line {
    pub(super) fn of(words: &[OsString], add_global_options: fn(Command) -> Command) -> Self {
        let mut command = SyncArguments::augment_args(add_global_options(Command::new("sync")));
        command.build();
        let has_value = |option: &&Arg| option.get_num_args().is_some_and(|count| count.min_values() > 0);
        let valued: Vec<&Arg> = command.get_opts().filter(has_value).collect();
        let mut parts: Vec<Argument> = Vec::new();
        let mut words = words.iter();
        let mut are_options_over = false;
        while let Some(word) = words.next() {
            let (kind, takes_next) =
                if are_options_over { (Kind::Operand, false) } else { classify(word, &valued) };
            are_options_over |= word == "--";
            let value = takes_next.then(|| words.next()).flatten();
            parts.push(Argument { kind, words: [word].into_iter().chain(value).cloned().collect() });
        }
        Self(parts)
    }

    /// Whether the line has this long option.
    pub(super) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|part| part.is(name))
    }

    /// The last value of a long option.
    pub(super) fn value(&self, name: &str) -> Option<OsString> {
        match &self.0.iter().rfind(|part| part.is(name))?.words[..] {
            [_, value] => Some(value.clone()),
            [word] => Some(OsStr::from_bytes(word.as_bytes().get("--=".len() + name.len()..)?).to_owned()),
            _ => None,
        }
    }

    pub(super) fn operands(&self) -> impl Iterator<Item = &OsString> {
        self.0.iter().filter(|part| part.kind == Kind::Operand).flat_map(|part| &part.words)
    }

    pub(super) fn is_quiet(&self) -> bool {
        let has_letter =
            |part: &Argument| matches!(&part.kind, Kind::Short(letters) if letters.contains(&b'q'));
        self.has("quiet") || self.0.iter().any(has_letter)
    }

    /// Whether the installed rsync may run this command. It could not honour some of DWCP's options.
    pub(super) fn allows_fallback(&self) -> bool {
        let choice = self.0.iter().rfind(|part| part.is("rsync-fallback") || part.is("no-rsync-fallback"));
        choice.is_some_and(|part| part.is("rsync-fallback")) && !NEED_DWCP.iter().any(|name| self.has(name))
    }

    /// Parses the operands and the options that DWCP accepts. It refuses others, such as those for rsync daemons.
    pub(super) fn understood(&self, add_global_options: fn(Command) -> Command) -> Option<SyncArguments> {
        let mut command = SyncArguments::augment_args(add_global_options(Command::new("sync")));
        let mut parse = |parts: &[&Argument]| {
            let words = parts.iter().flat_map(|part| part.words.clone());
            let words =
                crate::words::prepare(["dwcp".into(), "sync".into()].into_iter().chain(words).collect());
            SyncArguments::from_arg_matches(&command.try_get_matches_from_mut(&words[1..]).ok()?).ok()
        };
        let mut parts = Vec::from_iter(&self.0);
        parse(&parts).or_else(|| {
            parts.retain(|part| part.kind == Kind::Operand || parse(&[part]).is_some());
            parse(&parts)
        })
    }

    /// The arguments without the options that have no meaning for rsync.
    pub(super) fn for_rsync(&self) -> Vec<OsString> {
        let kept = self.0.iter().filter(|part| !ONLY_DWCP.iter().any(|name| part.is(name)));
        kept.flat_map(|part| part.words.clone()).collect()
    }
}

impl Argument {
    fn is(&self, name: &str) -> bool {
        matches!(&self.kind, Kind::Long(long) if long == name.as_bytes())
    }
}

/// The kind of an argument, and whether the next argument is its value.
fn classify(word: &OsStr, valued: &[&Arg]) -> (Kind, bool) {
    match word.as_bytes() {
        [b'-', b'-', rest @ ..] => {
            let name = rest.split(|byte| *byte == b'=').next().unwrap_or_default();
            let is_valued =
                valued.iter().any(|option| option.get_long().is_some_and(|long| long.as_bytes() == name));
            (Kind::Long(name.to_vec()), is_valued && name == rest)
        }
        [b'-', letters @ ..] if !letters.is_empty() => {
            let is_valued =
                |letter: &u8| valued.iter().any(|option| option.get_short() == Some(char::from(*letter)));
            let flags = letters.iter().position(is_valued).unwrap_or(letters.len());
            (Kind::Short(letters[..flags].to_vec()), flags + 1 == letters.len())
        }
        _ => (Kind::Operand, false),
    }
}

const NEED_DWCP: [&str; 4] = ["json", "watch", "detach", "install-remote"];
const ONLY_DWCP: [&str; 11] = [
    "route",
    "rsync-fallback",
    "no-rsync-fallback",
    "dwcp-path",
    "streams",
    "priority",
    "no-color",
    "socket",
    "addr",
    "trust",
    "credentials",
];

#[cfg(test)]
mod tests {
    use super::*;

    fn line(text: &str) -> Line {
        Line::of(&text.split(' ').map(OsString::from).collect::<Vec<_>>(), |command| command)
    }

    #[test]
    fn the_value_of_an_option_is_neither_an_operand_nor_an_option() {
        let line = line("--exclude a::b -ae --quiet -eq --log-file=1 s --log-file 2 --bogus -- --server");
        assert_eq!(Vec::from_iter(line.operands()), ["s", "--server"]);
        assert_eq!(line.value("log-file").unwrap(), "2");
        assert!(!line.is_quiet() && !line.has("server"));
    }

    #[test]
    fn rsync_gets_only_its_own_options() {
        let allowed = line("--rsync-fallback -aq --streams 4 --dwcp-path=/x --rsync-path y s h:d");
        assert!(allowed.allows_fallback() && allowed.is_quiet());
        assert_eq!(allowed.for_rsync(), ["-aq", "--rsync-path", "y", "s", "h:d"]);
        for text in ["s h:d", "--rsync-fallback --no-rsync-fallback s h:d", "--rsync-fallback --json s h:d"] {
            assert!(!line(text).allows_fallback(), "{text}");
        }
    }
}
