//! Masks passwords in text that is about to be shown: values quoted in error messages, and stored audit records.

/// At most 60 characters of an operator's input, on one line and without passwords, for a message.
pub(crate) fn shorten(text: &str) -> String {
    let text = mask_passwords(text).replace('\n', "\\n");
    match text.char_indices().nth(60) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// Replaces the password of every `scheme://user:password@host` with `***`, and everything after `password=`. The text
/// need not be well formed, so this masks too much rather than too little.
#[must_use]
pub fn mask_passwords(text: &str) -> String {
    let mut parts = text.split("://");
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        masked.push_str("://");
        match (part.find(':'), part.rfind('@')) {
            (Some(colon), Some(at)) if colon < at => masked.extend([&part[..=colon], MASK, &part[at..]]),
            _ => masked.push_str(part),
        }
    }
    let lowercase = masked.to_ascii_lowercase();
    let mut ends = lowercase.match_indices(KEYWORD).map(|(start, _)| start + KEYWORD.len());
    if let Some(end) = ends.find(|end| masked[*end..].trim_start().starts_with('=')) {
        masked.replace_range(end.., &format!("={MASK}"));
    }
    masked
}

const KEYWORD: &str = "password";
const MASK: &str = "***";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_masked_and_other_text_is_kept() {
        for (text, expected) in [
            ("postgres://u:s3cret@db/x", "postgres://u:***@db/x"),
            ("a://u:p@/s@db -> b://u:q@db:1/x", "a://u:***@db -> b://u:***@db:1/x"),
            ("host=db PassWord = 'a b' user=u", "host=db PassWord=***"),
            ("postgres://db/x?password=s3cret", "postgres://db/x?password=***"),
            ("postgres://u@db:5432/x", "postgres://u@db:5432/x"),
            ("state.postgres_password_file: /etc/ä", "state.postgres_password_file: /etc/ä"),
        ] {
            assert_eq!(mask_passwords(text), expected);
        }
    }
}
