//! Rule: no function parameter is a tuple pattern, because a tuple hides the meaning of its fields at the call site.
use crate::tidy::tokens::{Token, skip_group, text_at, tokens};
use crate::tidy::{File, holds};

fn check(files: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        let tokens = tokens(file.text().unwrap_or_default());
        for (index, token) in tokens.iter().enumerate().filter(|(_, token)| token.text == "fn") {
            if has_tuple_pattern(&tokens[index + 1..]) {
                complaints.push(format!(
                    "{}:{}: `{}` has a tuple pattern as a parameter: use a struct or separate parameters",
                    file.path,
                    token.line,
                    text_at(&tokens, index + 1)
                ));
            }
        }
    }
    complaints
}

/// `signature` starts with the function's name.
fn has_tuple_pattern(signature: &[Token<'_>]) -> bool {
    let start = if text_at(signature, 1) == "<" { skip_group(signature, 1) } else { 1 };
    if text_at(signature, start) != "(" {
        return false;
    }
    let (mut at, end) = (start + 1, skip_group(signature, start));
    while at < end {
        let next = skip_group(signature, at);
        // A name before the parenthesis makes it the pattern of a tuple struct, such as an extractor of axum.
        let is_tuple =
            text_at(signature, at) == "(" && matches!(signature[at - 1].text, "(" | "," | "&" | "mut");
        if is_tuple && text_at(signature, next) == ":" {
            return true;
        }
        at = next;
    }
    false
}

#[test]
fn no_parameter_is_a_tuple_pattern() {
    holds(check);
}

#[test]
fn a_tuple_pattern_is_detected() {
    let count = |code| check(&[File::new("cli/src/a.rs", code)]).len();
    for code in [
        "fn a((b, c): (u8, u8)) {}",
        "fn a(&self, b: u8,\n    (c, mut d): Pair,\n) {}",
        "fn a<'b, F: Fn(u8) -> Vec<u8>>(f: F, &(c, _): &'b (u8, u8)) {}",
    ] {
        assert_eq!(count(code), 1, "{code}");
    }
    for code in [
        "fn a(b: (u8, u8), c: Map<u8, (u8, u8)>, d: fn((u8, u8))) -> (u8, u8) {}",
        "fn a(State(b): State<B>, Path((c, d)): Path<(u8, u8)>) {}",
        "fn a() { b(|(c, d): (u8, u8)| c + d) } // fn a((b, c): Pair)",
    ] {
        assert_eq!(count(code), 0, "{code}");
    }
}
