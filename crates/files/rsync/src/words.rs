//! Rewrites the words of a command line before they are parsed. The first word is always the program's name.
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

/// Turns a call of `rsync` into the equivalent call of `dwcp sync`.
pub fn insert_sync(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let falls_back = std::env::var_os("DWCP_RSYNC_FALLBACK").is_none_or(|value| value != "0");
    let inserted = ["sync"].into_iter().chain(falls_back.then_some("--rsync-fallback"));
    // Alone, rsync's `-h` lists all options.
    if arguments[1..] == ["-h"] {
        arguments[1] = "--help".into();
    }
    arguments.splice(1..1, inserted.map(OsString::from));
    arguments
}

/// Rewrites the few spellings of rsync that clap would read differently.
///
/// - On `send` and `fetch`, `--progress` takes a value, but rsync's takes none.
/// - On `sync`, `--timeout` is a number of seconds, and 0 means none. The last one counts. `--no-timeout` and
///   `--no-bwlimit` stand for the value 0, and `-h` alone asks for help.
pub fn prepare(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let Some(start) = subcommand(&arguments) else { return arguments };
    let is_sync = arguments[start] == "sync";
    if !is_sync && arguments[start] != "send" && arguments[start] != "fetch" {
        return arguments;
    }
    if is_sync && arguments[start + 1..] == ["-h"] {
        // Before the subcommand, `-h` is not rsync's option.
        arguments.swap(start, start + 1);
        return arguments;
    }
    let mut rest = arguments.split_off(start + 1).into_iter().peekable();
    while let Some(mut word) = rest.next() {
        if word == "--" {
            arguments.extend(std::iter::once(word).chain(rest));
            break;
        }
        let is_mode = |next: &OsString| {
            ["auto", "bar", "line", "json", "none"].iter().any(|mode| next.eq_ignore_ascii_case(mode))
        };
        if !is_sync && word == "--progress" && !rest.peek().is_some_and(is_mode) {
            word.push("=auto");
        }
        if let Some(value) = rest.next_if(|_| is_sync && word == "--timeout") {
            word.extend(["=".into(), value]);
        }
        match word.as_bytes() {
            b"--no-timeout" if is_sync => word = "--timeout=0".into(),
            b"--no-bwlimit" if is_sync => word = "--bwlimit=0".into(),
            _ => {}
        }
        if is_sync && word.as_bytes().starts_with(b"--timeout=") {
            arguments.retain(|earlier| !earlier.as_bytes().starts_with(b"--timeout="));
        }
        match word.as_bytes().strip_prefix(b"--timeout=").filter(|_| is_sync) {
            Some(b"0") => continue,
            Some(seconds) if !seconds.is_empty() && seconds.iter().all(u8::is_ascii_digit) => word.push("s"),
            Some(_) | None => {}
        }
        arguments.push(word);
    }
    arguments
}

/// The position of the first word that is neither a global option nor its value.
pub(crate) fn subcommand(arguments: &[OsString]) -> Option<usize> {
    let takes_value = |word: &OsString| {
        ["--socket", "--addr", "--trust", "--credentials", "--timeout"].iter().any(|name| word == name)
    };
    (1..arguments.len())
        .find(|&at| !arguments[at].as_bytes().starts_with(b"-") && !takes_value(&arguments[at - 1]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_spellings_of_rsync_change() {
        for (line, prepared) in [
            ("dwcp --socket sync send --progress f b:x", "dwcp --socket sync send --progress=auto f b:x"),
            ("dwcp fetch --progress line b:x .", "dwcp fetch --progress line b:x ."),
            ("dwcp send - b:x -- tar --progress", "dwcp send - b:x -- tar --progress"),
            ("dwcp sync --timeout=5 --timeout 30 --progress a b", "dwcp sync --timeout=30s --progress a b"),
            ("dwcp sync --timeout=5 --no-timeout --no-bwlimit a b", "dwcp sync --bwlimit=0 a b"),
            ("dwcp sync -h", "dwcp -h sync"),
            ("dwcp status --timeout=0", "dwcp status --timeout=0"),
        ] {
            let words = prepare(line.split(' ').map(OsString::from).collect());
            assert_eq!(words.join(" ".as_ref()), prepared);
        }
    }
}
