//! The syntax of `--chmod`, which follows rsync: the comma-separated clauses of chmod(1), each with an optional `D` or
//! `F` that restricts it to directories or to other entries. The command, the API and the receiver share this parser.

/// One clause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ModeChange {
    /// `Some(true)` for `D`, and `Some(false)` for `F`.
    for_directories: Option<bool>,
    /// The bits that the clause may change. `None` if it names no user class, in which case the umask decides.
    classes: Option<u32>,
    operator: u8,
    /// The permissions for all three classes.
    permissions: u32,
    /// The set-ID and sticky bits.
    special: u32,
    /// `X`: execute permission applies only to directories and to files that some class may execute.
    is_conditional: bool,
}

/// A clause is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidModeChange;

impl core::fmt::Display for InvalidModeChange {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("expected clauses of chmod(1) with an optional D or F, such as D755,F644 or ug+rwX,o-w")
    }
}

impl core::error::Error for InvalidModeChange {}

/// Parses the clauses of `text`.
///
/// # Errors
/// An item is [`InvalidModeChange`] for each invalid clause.
pub fn mode_changes(text: &[u8]) -> impl Iterator<Item = Result<ModeChange, InvalidModeChange>> {
    text.split(|byte| *byte == b',').filter(|_| !text.is_empty()).map(ModeChange::parse)
}

/// The mode of a copy that would otherwise have `mode`. The group and others lose all access unless they may read a file
/// with the mode `source`.
#[must_use]
pub const fn limit_to_readers(mode: u32, source: u32) -> u32 {
    let group = if source & 0o040 == 0 { 0o070 } else { 0 };
    let others = if source & 0o004 == 0 { 0o007 } else { 0 };
    mode & !(group | others)
}

/// The set-ID bits that clauses give to every file.
pub fn granted_set_id_bits(changes: impl Iterator<Item = ModeChange>) -> u32 {
    changes.fold(0, |mode, change| change.apply(mode, 0, false, 0)) & 0o6000
}

impl ModeChange {
    fn parse(clause: &[u8]) -> Result<Self, InvalidModeChange> {
        let (for_directories, clause) = match clause {
            [b'D', rest @ ..] => (Some(true), rest),
            [b'F', rest @ ..] => (Some(false), rest),
            _ => (None, clause),
        };
        let mut change = Self {
            for_directories,
            classes: None,
            operator: b'=',
            permissions: 0,
            special: 0,
            is_conditional: false,
        };
        if (1..=5).contains(&clause.len()) && clause.iter().all(|digit| matches!(digit, b'0'..=b'7')) {
            let permissions = clause.iter().fold(0, |mode, digit| mode << 3 | u32::from(digit - b'0'));
            let change = Self { classes: Some(0o7777), permissions, ..change };
            return if permissions <= 0o7777 { Ok(change) } else { Err(InvalidModeChange) };
        }
        let at = clause.iter().position(|byte| b"+-=".contains(byte)).ok_or(InvalidModeChange)?;
        change.operator = clause[at];
        let mut set_id = 0;
        for class in &clause[..at] {
            let (bits, id) = match class {
                b'u' => (0o700, 0o4000),
                b'g' => (0o070, 0o2000),
                b'o' => (0o007, 0),
                b'a' => (0o777, 0o6000),
                _ => return Err(InvalidModeChange),
            };
            change.classes = Some(change.classes.unwrap_or(0) | bits);
            set_id |= id;
        }
        for permission in &clause[at + 1..] {
            match permission {
                b'r' => change.permissions |= 0o444,
                b'w' => change.permissions |= 0o222,
                b'x' | b'X' => change.permissions |= 0o111,
                b's' => change.special |= if set_id == 0 { 0o4000 } else { set_id },
                b't' => change.special |= 0o1000,
                _ => return Err(InvalidModeChange),
            }
            change.is_conditional |= *permission == b'X';
        }
        Ok(change)
    }

    /// Applies the clause to `mode`. `original` is the mode before the first clause.
    #[must_use]
    pub fn apply(&self, mode: u32, original: u32, is_directory: bool, umask: u32) -> u32 {
        if self.for_directories.is_some_and(|wanted| wanted != is_directory) {
            return mode;
        }
        let classes = self.classes.unwrap_or(0o777);
        let bits = self.permissions & self.classes.unwrap_or(0o777 & !umask) | self.special;
        let withheld = if self.is_conditional && !is_directory && original & 0o111 == 0 { 0o111 } else { 0 };
        match self.operator {
            b'+' => mode | bits & !withheld,
            b'-' => mode & !bits,
            _ => mode & !classes | bits & !withheld,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(text: &str, mode: u32, is_directory: bool) -> Option<u32> {
        mode_changes(text.as_bytes())
            .try_fold(mode, |now, change| Some(change.ok()?.apply(now, mode, is_directory, 0o022)))
    }

    #[test]
    fn clauses_apply_in_order_to_their_kind() {
        for (text, mode, is_directory, wanted) in [
            ("D755,F644", 0o600, true, 0o755),
            ("D755,F644", 0o4711, false, 0o644),
            ("ug+rwX,o-w", 0o602, false, 0o660),
            ("ug+rwX,o-w", 0o702, false, 0o770),
            ("Dg+s,go=rX", 0o722, true, 0o2755),
            ("a+s", 0o644, false, 0o6644),
            ("+w", 0o444, false, 0o644),
            ("", 0o640, false, 0o640),
        ] {
            assert_eq!(changed(text, mode, is_directory), Some(wanted), "{text}");
        }
        for text in ["u", "8", "77777", "u+q", "DF644", "644,", "z+r"] {
            assert_eq!(changed(text, 0, false), None, "{text}");
        }
    }
}
