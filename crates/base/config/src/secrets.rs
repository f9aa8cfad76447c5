//! Keeps credentials out of text that is about to be shown: the type of a secret setting, and masks for the input that
//! error messages and stored audit records quote.
use std::fmt;

/// What is shown in place of a secret.
pub const MASK: &str = "***";

/// The last part of the name of each secret key.
pub(crate) const SECRET_NAMES: [&str; 2] = ["webhook", "tracing_endpoint"];

/// The text of a setting that may be a credential. It implements neither `Display` nor `Serialize`, and `Debug` masks
/// it, so it reaches a log or a response only through a call of [`Self::expose`].
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps a text.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The text itself, for the code that uses or stores the credential.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(MASK)
    }
}

/// At most 60 characters of an operator's input, on one line and without credentials, for a message.
pub(crate) fn shorten(text: &str) -> String {
    let text = mask_url_paths(&mask_secret_settings(&mask_passwords(text))).replace('\n', "\\n");
    match text.char_indices().nth(60) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// Masks everything that follows the name of a secret key. A missing blank or a wrong indentation makes such a value
/// part of a key's name or of another key's value.
#[must_use]
pub fn mask_secret_settings(text: &str) -> String {
    let lowercase = text.to_ascii_lowercase();
    let names = SECRET_NAMES.into_iter();
    let ends = names.flat_map(|name| lowercase.match_indices(name).map(|(start, name)| start + name.len()));
    match ends.filter(|end| text[*end..].starts_with([':', '=', ' '])).min() {
        Some(end) => format!("{}: {MASK}", &text[..end]),
        None => text.to_owned(),
    }
}

/// Masks the path and the query of each HTTP URL, because a webhook's URL may have been given to the wrong key.
fn mask_url_paths(text: &str) -> String {
    let mask_word = |word: &str| {
        let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };
        match rest.split_once(['/', '?', '#']) {
            Some((host, path)) if !path.is_empty() && scheme.to_ascii_lowercase().contains("http") => {
                format!("{scheme}://{host}/{MASK}")
            }
            Some(_) | None => word.to_owned(),
        }
    };
    text.split(' ').map(mask_word).collect::<Vec<_>>().join(" ")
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_input_has_no_credential() {
        for (text, expected) in [
            ("rollout.webhook:chat.example/hooks/s3cret", "rollout.webhook: ***"),
            ("100 Webhook https://s3cret.example", "100 Webhook: ***"),
            ("tracing_endpoint=s3cret", "tracing_endpoint: ***"),
            ("see https://chat.example/hooks/s3cret now", "see https://chat.example/*** now"),
            ("http://chat.example?key=s3cret", "http://chat.example/***"),
            ("http://paris:9000/", "http://paris:9000/"),
            ("rollout.webhooks", "rollout.webhooks"),
        ] {
            assert_eq!(shorten(text), expected);
        }
    }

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
