//! Reads a file of filter rules as people save it. The command uses this for the files that options name, and the
//! dataplane for per-directory files.
//!
//! A rule that is misread matches nothing, and lets an excluded file through. A line that cannot be read with certainty is
//! therefore an error.
use dwcp_abi::wire::{Modifier, RuleKind, RuleText};

/// A line that cannot be a rule. The message does not quote it, because its reader may not be allowed to see the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {number}: {fault}")]
pub struct BadLine {
    /// The first line is 1.
    pub number: usize,
    /// What is wrong with it.
    pub fault: Fault,
}

/// Why a line cannot be a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// PowerShell's `>>` appends such lines.
    #[error("it has NUL bytes, as text in UTF-16 does; save the whole file as UTF-8")]
    Nul,
    /// The bytes may stand for other characters than the names have.
    #[error(
        "its encoding is unknown; save the whole file as UTF-8, and write ? for a byte that is no character"
    )]
    Encoding,
}

/// The lines that are not blank, in UTF-8, each with its number. The file is in UTF-8, unless a byte order mark says
/// otherwise.
///
/// # Errors
/// The first line that cannot be read. A comment may have any encoding.
pub fn lines(file: &[u8]) -> Result<Vec<(usize, Vec<u8>)>, BadLine> {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(file);
    let mut lines = Vec::new();
    for (number, line) in (1..).zip(text.split('\n')) {
        // Files that were joined with `cat` each bring their own mark.
        for part in line.split(['\r', BYTE_ORDER_MARK]).filter(|part| !part.trim().is_empty()) {
            if part.contains('\0') {
                return Err(BadLine { number, fault: Fault::Nul });
            }
            if has_errors && part.contains(char::REPLACEMENT_CHARACTER) && !part.starts_with(['#', ';']) {
                return Err(BadLine { number, fault: Fault::Encoding });
            }
            lines.push((number, part.as_bytes().to_vec()));
        }
    }
    // If `echo` appends a line to a file in UTF-16, its bytes pair up into valid characters, and its newline is lost.
    if file.ends_with(b"\n") && !text.ends_with('\n') {
        return Err(BadLine { number: text.split('\n').count(), fault: Fault::Encoding });
    }
    Ok(lines)
}

/// The rules that one rule of a file stands for. Blanks around a pattern are almost always a typing error, but a name may
/// have them, so such a rule matches both spellings.
pub fn readings(rule: RuleText<'_>) -> impl Iterator<Item = RuleText<'_>> {
    let trimmed = std::str::from_utf8(rule.pattern).map_or(rule.pattern, |pattern| pattern.trim().as_bytes());
    let is_pattern = matches!(rule.kind, RuleKind::Include | RuleKind::Exclude);
    // A backslash shows that the blank is meant, as in a `.gitignore`.
    let is_ambiguous =
        is_pattern && trimmed != rule.pattern && !trimmed.is_empty() && !trimmed.ends_with(b"\\");
    // Two negated rules together would match every name.
    let keeps_original = !is_ambiguous || !rule.has(Modifier::Negated);
    let original = keeps_original.then_some(rule);
    original.into_iter().chain(is_ambiguous.then_some(RuleText { pattern: trimmed, ..rule }))
}

const BYTE_ORDER_MARK: char = '\u{feff}';

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    fn texts(file: &[u8]) -> Vec<String> {
        lines(file).unwrap().into_iter().map(|(_, line)| String::from_utf8(line).unwrap()).collect()
    }

    #[test]
    fn a_line_in_another_encoding_is_an_error_unless_it_is_a_comment() {
        let marked = utf16("\u{feff}a\n", u16::to_le_bytes);
        let unmarked = utf16("keys/\r\n", u16::to_le_bytes);
        for (file, fault) in [
            ([b"a\n", &unmarked[..]].concat(), Fault::Nul),
            ([b"a\n# no newline", &marked[..]].concat(), Fault::Nul),
            (b"a\nGeh\xe4lter/\n".to_vec(), Fault::Encoding),
            ([&marked, &b"keys/\n"[..]].concat(), Fault::Encoding),
            ([&marked, &b"key/\n"[..]].concat(), Fault::Encoding),
        ] {
            assert_eq!(lines(&file), Err(BadLine { number: 2, fault }), "{}", file.escape_ascii());
        }
        assert_eq!(texts(b"# Geh\xe4lter\n \t\nb"), ["# Geh\u{fffd}lter", "b"]);
    }

    #[test]
    fn blanks_around_a_pattern_match_with_and_without_them() {
        for (text, wanted) in [
            ("- a b", &["a b"][..]),
            ("-  keys/\u{a0}", &[" keys/\u{a0}", "keys/"]),
            ("- a\\ ", &["a\\ "]),
            ("-! a ", &["a"]),
            (". rules ", &["rules "]),
        ] {
            let rules = readings(RuleText::parse(text.as_bytes()).unwrap());
            let patterns: Vec<_> = rules.map(|rule| std::str::from_utf8(rule.pattern).unwrap()).collect();
            assert_eq!(patterns, wanted, "{text}");
        }
    }

    proptest! {
        #[test]
        fn every_way_to_save_a_file_gives_the_same_lines(
            rules in prop::collection::vec("[!-~ä上😀][ -~ä上😀]{0,8}", 1..5),
            newline in prop::sample::select(vec!["\n", "\r\n", "\r", "\n\u{feff}"]),
        ) {
            let plain = format!("{}{newline}", rules.join(newline));
            let marked = format!("\u{feff}{plain}");
            let files = [utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes), marked.into(), plain.into()];
            for file in files {
                prop_assert_eq!(&texts(&file), &rules);
            }
        }

        #[test]
        fn no_line_is_empty_or_has_a_separator(file in prop::collection::vec(any::<u8>(), 0..24)) {
            for (_, line) in lines(&file).unwrap_or_default() {
                prop_assert!(!line.is_empty() && !line.iter().any(|byte| b"\0\r\n".contains(byte)));
            }
        }
    }
}
