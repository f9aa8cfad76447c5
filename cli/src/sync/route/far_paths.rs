//! Compares the paths that the far end has resolved with those that the user typed. The far end expands `~` and
//! wildcards, but it is not trusted. The checked sources become those of the fetch, whose receiver admits nothing else.
use dwcp_api::PathText;
use dwcp_rsync::split_at_marker;

use crate::exit::CliError;
use crate::output::plain;
use crate::sync_node::pattern::{self, unescape};

/// The part of a source's path that appears in the destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Arrival {
    LastComponent,
    /// With `--relative`: the part after the first `/./`, or else the whole path.
    KeptPath,
}

/// Requires that every answered path is an expansion of a typed source, and that every typed source has one.
pub(super) fn check_sources(
    typed: &[Vec<u8>],
    answered: &[PathText],
    arrival: Arrival,
) -> Result<(), CliError> {
    let fits = |source: &[u8], answer: &PathText| is_expansion(source, answer.as_bytes(), arrival);
    let refused = |problem: String| {
        Err(CliError::general(format!("the far end {problem}, so nothing was transferred")).with_hint(
            "if the source starts with ~, write its absolute path; otherwise the host may be compromised",
        ))
    };
    if let Some(foreign) = first_unmatched(answered, typed, |answer, source| fits(source, answer)) {
        return refused(format!("offered '{}', which was not requested", shown(foreign.as_bytes())));
    }
    if let Some(omitted) = first_unmatched(typed, answered, |source, answer| fits(source, answer)) {
        return refused(format!("left out the source '{}'", shown(omitted)));
    }
    Ok(())
}

/// The first item that matches none of `others`. Both lists usually have the same order, so each search starts at the
/// previous match.
fn first_unmatched<'a, T, U>(
    items: &'a [T],
    others: &[U],
    matches: impl Fn(&T, &U) -> bool,
) -> Option<&'a T> {
    let mut start = 0;
    items.iter().find(|item| {
        let found = (start..others.len()).chain(0..start).find(|index| matches(item, &others[*index]));
        start = found.unwrap_or(start);
        found.is_none()
    })
}

/// Requires that the far end writes to the only match of a destination with wildcards. As in a shell, a pattern without
/// matches stands for itself, and is then the only element of `matches`.
pub(super) fn check_destination(
    typed: &[u8],
    chosen: &PathText,
    matches: &[PathText],
) -> Result<(), CliError> {
    let problem = match matches {
        [only] if only == chosen => return Ok(()),
        // An entry also has the pattern as its literal name.
        [only] => format!("matches '{}', but the far end takes it literally", shown(only.as_bytes())),
        _ => format!("matches {} paths", matches.len()),
    };
    Err(CliError::usage(format!("the destination '{}' {problem}", shown(typed)))
        .with_hint("write the full name; a backslash makes the next *, ? or [ an ordinary character"))
}

/// Requires that the far end has removed the escapes of a destination, so that no name gets their backslashes.
pub(super) fn check_escapes(typed: &[u8], chosen: &PathText) -> Result<(), CliError> {
    let mut pairs = components(typed).into_iter().rev().zip(components(chosen.as_bytes()).into_iter().rev());
    if !pairs.any(|(typed, chosen)| typed == chosen && unescape(typed) != typed) {
        return Ok(());
    }
    Err(CliError::usage(format!("the far end would keep the backslashes in '{}'", shown(typed)))
        .with_hint("upgrade dwcp there, or create the destination first"))
}

/// Requires that the far end has replaced the `~` or `~USER` at the start of an option's value.
pub(super) fn check_home(typed: &PathText, answered: &PathText) -> Result<(), CliError> {
    let literal = [b"/", typed.as_bytes()].concat();
    if !answered.as_bytes().ends_with(&literal) {
        return Ok(());
    }
    Err(CliError::usage(format!("'{}': the far host has no such home directory", shown(typed.as_bytes())))
        .with_hint("check the user's name; write ./~NAME for a directory whose name starts with ~"))
}

/// Whether an honest far end can resolve `source` to `answer`. Such an answer consists of a *base*, which is the working
/// directory or a home directory, and of the typed components with their wildcards expanded.
fn is_expansion(source: &[u8], answer: &[u8], arrival: Arrival) -> bool {
    let mut typed = components(source);
    let is_in_home = source.starts_with(b"~");
    if is_in_home {
        typed.remove(0);
    }
    let answered = components(answer);
    let Some(base_length) = answered.len().checked_sub(typed.len()) else { return false };
    let (base, rest) = answered.split_at(base_length);
    if !answer.starts_with(b"/") || !typed.iter().zip(rest).all(|(pattern, name)| is_match(pattern, name)) {
        return false;
    }
    // An absolute source has no base.
    if source.starts_with(b"/") {
        return base.is_empty();
    }
    // If a name of the base appears in the destination, the far end chooses it. It must be a name that `*` matches, so
    // that it cannot be `.ssh`, or the empty name that means a directory's contents.
    let is_ordinary = |name: Option<&&[u8]>| name.is_some_and(|name| is_match(b"*", name));
    match arrival {
        Arrival::LastComponent => !typed.is_empty() || is_ordinary(base.last()),
        // A `/./` in the base would move the start of the kept part.
        Arrival::KeptPath if base.contains(&&b"."[..]) => false,
        Arrival::KeptPath if is_in_home && split_at_marker(source).is_none() => is_ordinary(base.get(1)),
        Arrival::KeptPath => !base.is_empty(),
    }
}

/// Whether a typed component can stand for a name.
fn is_match(typed: &[u8], name: &[u8]) -> bool {
    // A wildcard expands only to the entries of a directory, but fnmatch(3) would also accept these names.
    let is_entry = !matches!(name, b"" | b"." | b"..");
    typed == name || unescape(typed) == name || is_entry && pattern::matches(typed, name)
}

/// Empty components and `.` are kept, because a trailing slash and `/./` have a meaning.
fn components(path: &[u8]) -> Vec<&[u8]> {
    path.split(|byte| *byte == b'/').collect()
}

fn shown(path: &[u8]) -> String {
    plain(&String::from_utf8_lossy(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_must_be_an_expansion_of_the_source() {
        use Arrival::{KeptPath, LastComponent};
        for (arrival, source, honest, dishonest) in [
            (LastComponent, "/srv/a", "/srv/a", &["/srv/b", "/srv/a/", "/srv/a/.", "/x//srv/a", "/"][..]),
            (LastComponent, "a", "/home/.u/a", &["/home/u/", "/home/u/b", "a"]),
            (LastComponent, "logs/", "/home/u/logs/", &["/home/u/", "/home/u/logs"]),
            (LastComponent, "*.txt", "/u/a.txt", &["/u/.ssh", "/u/.a.txt", "/u/a.txt/"]),
            (LastComponent, "d/*", "/u/d/*", &["/u/d/", "/u/d/.ssh"]),
            (LastComponent, ".*", "/u/.profile", &["/u/.", "/u/.."]),
            (LastComponent, "~ann", "/home/ann", &["/home/ann/", "/home/.ssh", "/home/.", "/"]),
            (LastComponent, "~/a", "//a", &["/u/b"]),
            (KeptPath, "./d/*", "/u/./d/a", &["/./.ssh/./d/a", "/u/d/a", "/u/./e/a"]),
            (KeptPath, "/srv/./a", "/srv/./a", &["/./srv/./a"]),
            (KeptPath, "~/./a", "/.u/./a", &["/./.ssh/./a"]),
            (KeptPath, "~/a", "/home/u/a", &["/.ssh/a", "//.ssh/a", "/u/./.ssh/a", "/a"]),
        ] {
            assert!(is_expansion(source.as_bytes(), honest.as_bytes(), arrival), "{source} {honest}");
            for answer in dishonest {
                assert!(!is_expansion(source.as_bytes(), answer.as_bytes(), arrival), "{source} {answer}");
            }
        }
    }

    #[test]
    fn a_destination_must_lose_its_escapes() {
        let is_accepted = |chosen: &str| {
            check_escapes(br"~/a\[1\]/b\c/", &PathText::new(chosen.as_bytes()).unwrap()).is_ok()
        };
        assert!(is_accepted(r"/home/ann/a[1]/b\c/"));
        assert!(!is_accepted(r"/home/ann/a\[1\]/b\c/"));
    }

    #[test]
    fn a_source_without_an_answer_is_an_error() {
        let answered = [PathText::new(&b"/a"[..]).unwrap()];
        let error = check_sources(&[b"/a".to_vec(), b"/b".to_vec()], &answered, Arrival::LastComponent);
        assert!(error.unwrap_err().message.contains("left out the source '/b'"));
    }
}
