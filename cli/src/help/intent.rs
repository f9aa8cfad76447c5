//! Keeps a request for help from looking like a successful command. In rsync `-h` means "human-readable", so a script
//! that passes `-avh` must either transfer its files or fail.
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use clap::{Arg, Command, CommandFactory};

use crate::arguments::Cli;

/// What the user meant by a command line that the parser treats as a request for help or for the version.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Intent {
    /// The user did ask for help or for the version.
    Help,
    /// `send` or `fetch` with operands and rsync's `-h`. These are the arguments without that flag.
    Transfer(Vec<OsString>),
    /// The command line has operands, or the flag is combined with others as in `-avh`. The caller may expect the
    /// command to run.
    Unclear,
}

/// Classifies the whole command line, program name included.
pub(crate) fn intent(arguments: &[OsString]) -> Intent {
    let mut root = Cli::command();
    root.build();
    let mut line = Line { command: &root, is_transfer: false, kept: Vec::new(), found: Found::default() };
    line.read(arguments);
    let Found { has_operands, has_cluster, has_other_help } = line.found;
    if line.is_transfer && has_operands && !has_other_help && line.kept != arguments {
        Intent::Transfer(line.kept)
    } else if has_operands || has_cluster {
        Intent::Unclear
    } else {
        Intent::Help
    }
}

struct Line<'a> {
    /// The innermost subcommand so far.
    command: &'a Command,
    is_transfer: bool,
    /// The arguments without `-h`.
    kept: Vec<OsString>,
    found: Found,
}

#[derive(Default)]
struct Found {
    has_operands: bool,
    /// `-h` or `-V` shares an argument with other flags.
    has_cluster: bool,
    /// The command line has `--help`, or has a help or version flag before `send` or `fetch`.
    has_other_help: bool,
}

impl Line<'_> {
    fn read(&mut self, arguments: &[OsString]) {
        let mut words = arguments.iter();
        self.kept.extend(words.next().cloned());
        while let Some(word) = words.next() {
            let takes_value = match word.as_bytes() {
                b"--" => {
                    self.found.has_operands |= words.len() > 0;
                    return self.kept.extend(std::iter::once(word).chain(words).cloned());
                }
                [b'-', b'-', name @ ..] => {
                    self.found.has_other_help |= matches!(name, b"help" | b"version");
                    self.kept.push(word.clone());
                    self.takes_value(|arg| arg.get_long().is_some_and(|long| long.as_bytes() == name))
                }
                [b'-', letters @ ..] if !letters.is_empty() => self.read_cluster(letters),
                _ => {
                    self.read_operand(word);
                    false
                }
            };
            if takes_value {
                self.kept.extend(words.next().cloned());
            }
        }
    }

    /// Returns whether the next argument is the value of the last letter.
    fn read_cluster(&mut self, letters: &[u8]) -> bool {
        let has_value = |letter: &u8| self.takes_value(|arg| arg.get_short() == Some(char::from(*letter)));
        let (flags, valued) = letters.split_at(letters.iter().position(has_value).unwrap_or(letters.len()));
        if flags.iter().any(|letter| b"hV".contains(letter)) {
            self.found.has_cluster |= letters.len() > 1;
            self.found.has_other_help |= !self.is_transfer;
        }
        let mut kept = b"-".to_vec();
        kept.extend(flags.iter().filter(|letter| **letter != b'h').chain(valued));
        if kept.len() > 1 {
            self.kept.push(OsString::from_vec(kept));
        }
        valued.len() == 1
    }

    fn read_operand(&mut self, word: &OsString) {
        self.kept.push(word.clone());
        match self.command.find_subcommand(word).filter(|_| !self.found.has_operands) {
            Some(subcommand) => {
                self.is_transfer = self.command.get_name() == "dwcp" && (word == "send" || word == "fetch");
                self.command = subcommand;
            }
            None => self.found.has_operands = true,
        }
    }

    fn takes_value(&self, is_it: impl Fn(&Arg) -> bool) -> bool {
        let mut options = self.command.get_arguments();
        let has_value = |arg: &Arg| arg.get_num_args().is_some_and(|count| count.takes_values());
        options.any(|arg| is_it(arg) && has_value(arg) && !arg.is_require_equals_set())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        ["dwcp"].into_iter().chain(line.split(' ')).map(OsString::from).collect()
    }

    #[test]
    fn a_transfer_with_operands_ignores_the_short_flag() {
        for (line, without) in [
            ("send -avh s/ b:d/", "send -av s/ b:d/"),
            ("--socket s fetch b:d -h here", "--socket s fetch b:d here"),
            ("send -hah --exclude h - b:d -- du -h", "send -a --exclude h - b:d -- du -h"),
        ] {
            assert_eq!(intent(&words(line)), Intent::Transfer(words(without)), "{line}");
        }
    }

    #[test]
    fn only_a_plain_request_for_help_is_one() {
        for line in ["-h", "-V", "send -h", "-h send", "send --streams 4 --help", "--socket s peers add -h"] {
            assert_eq!(intent(&words(line)), Intent::Help, "{line}");
        }
        for line in
            ["send -avh", "send a b:c --help", "-h send a b:c", "-qV status", "drain -vh", "resume 7 -h"]
        {
            assert_eq!(intent(&words(line)), Intent::Unclear, "{line}");
        }
    }
}
