//! Rule: no file uses a word that has a standard replacement and no other meaning in this project.
use crate::tidy::{File, holds};

/// Each word and its replacement. Plurals are rejected too.
const RETIRED: &[(&str, &str)] = &[
    ("anew", "again"),
    ("door", "connector"),
    ("doorkeeper", "listener"),
    ("he", "the name of the component"),
    ("him", "the name of the component"),
    ("his", "its"),
    ("keeper", "pool"),
    ("rehearsal", "dry run"),
    ("shelf", "cache"),
    ("wish", "request or proposal"),
];

/// Paths that are not checked: this file, generated files, and recordings of the released version, which must not
/// change.
const EXEMPT: &[&str] = &["tests/tests/tidy/vocabulary.rs", "Cargo.lock", "tests/tests/compat/release/"];

fn check(files: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| !EXEMPT.iter().any(|path| file.path.starts_with(path))) {
        for (index, line) in file.text().unwrap_or_default().lines().enumerate() {
            for word in words(line) {
                if let Some(replacement) = replacement(word) {
                    complaints.push(format!(
                        "{}:{}: instead of `{word}`, write {replacement}",
                        file.path,
                        index + 1
                    ));
                }
            }
        }
    }
    complaints
}

fn replacement(word: &str) -> Option<&'static str> {
    let forms = [Some(word), word.strip_suffix('s'), word.strip_suffix("es")];
    let matches = |retired: &str| forms.iter().flatten().any(|form| form.eq_ignore_ascii_case(retired));
    RETIRED.iter().find(|(retired, _)| matches(retired)).map(|(_, replacement)| *replacement)
}

/// Splits prose, snake case and camel case into words.
fn words(line: &str) -> Vec<&str> {
    let mut words = Vec::new();
    for run in line.split(|character: char| !character.is_alphanumeric()) {
        let (bytes, mut start) = (run.as_bytes(), 0);
        for end in 1..bytes.len() {
            if bytes[end - 1].is_ascii_lowercase() && bytes[end].is_ascii_uppercase() {
                words.push(&run[start..end]);
                start = end;
            }
        }
        words.extend(Some(&run[start..]).filter(|word| !word.is_empty()));
    }
    words
}

#[test]
fn no_retired_word_is_used() {
    holds(check);
}

#[test]
fn a_retired_word_is_detected() {
    let count = |path, text| check(&[File::new(path, text)]).len();
    for text in
        ["Start anew.", "// He waits.", "struct LaneKeeper;", "fn open_door() {}", "const WISH_MAX", "wishes"]
    {
        assert_eq!(count("docs/a.md", text), 1, "{text}");
        assert_eq!(count("tests/tests/compat/release/a.json", text), 0, "{text}");
    }
    assert_eq!(count("a.rs", "The doorbell and this header have a history."), 0);
}
