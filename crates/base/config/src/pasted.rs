//! Finds what copying a configuration from a web page or a chat leaves in it. Such a file looks right in an editor, and
//! the parser's error points elsewhere.

/// The first such leftover and its fix, as an addition to an error message.
pub(crate) fn hint(text: &str) -> Option<String> {
    text.lines().zip(1..).find_map(|(line, number)| {
        let line = line.split('#').next().unwrap_or(line).trim_start_matches([' ', '\u{feff}']);
        let cause = if line.starts_with("```") {
            "a Markdown code fence: delete it".to_owned()
        } else if line.starts_with("//") || line.starts_with("/*") {
            "a comment that does not begin with `#`".to_owned()
        } else {
            let (character, name) = line.chars().find_map(|c| Some((c, lookalike(c)?)))?;
            format!("{name} (U+{:04X}): replace it with the ASCII character", u32::from(character))
        };
        Some(format!("line {number} has {cause}"))
    })
}

fn lookalike(character: char) -> Option<&'static str> {
    match character {
        '\u{a0}' | '\u{2000}'..='\u{200b}' | '\u{202f}' | '\u{3000}' => {
            Some("a no-break or other special space")
        }
        '\u{2010}'..='\u{2015}' | '\u{2212}' => Some("a typographic dash"),
        '\u{2018}'..='\u{201f}' => Some("a typographic quotation mark"),
        '\u{ff01}'..='\u{ff5e}' => Some("a full-width character"),
        _ => None,
    }
}
