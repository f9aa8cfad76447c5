//! Wildcards and their escapes in a remote path. As in rsync, a backslash makes a following `*`, `?`, `[` or `]` an
//! ordinary character, and is itself an ordinary character anywhere else.

/// Whether a path has an unescaped character that makes it a pattern.
pub fn has_wildcard(path: &[u8]) -> bool {
    characters(path).any(|character| !character.is_escaped && b"*?[".contains(&character.byte))
}

/// The name that a typed path stands for if its wildcards match nothing, or if it has none.
pub fn unescape(path: &[u8]) -> Vec<u8> {
    characters(path).map(|character| character.byte).collect()
}

/// Whether a name matches one component of a pattern.
pub fn matches(component: &[u8], name: &[u8]) -> bool {
    let mut pattern = Vec::new();
    for Character { byte, is_escaped } in characters(component) {
        // fnmatch(3) would take an ordinary backslash for an escape too.
        if is_escaped || byte == b'\\' {
            pattern.push(b'\\');
        }
        pattern.push(byte);
    }
    dwcp_sys::wildcard::matches(&pattern, name)
}

struct Character {
    byte: u8,
    is_escaped: bool,
}

fn characters(path: &[u8]) -> impl Iterator<Item = Character> {
    let mut bytes = path.iter().copied().peekable();
    std::iter::from_fn(move || {
        let byte = bytes.next()?;
        let escaped = bytes.next_if(|next| byte == b'\\' && b"*?[]".contains(next));
        Some(Character { byte: escaped.unwrap_or(byte), is_escaped: escaped.is_some() })
    })
}
