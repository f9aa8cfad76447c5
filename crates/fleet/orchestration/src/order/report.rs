//! What a receiver has deleted and left out, and the state of its release.
//! Every member stores these reports, so they are small.
use serde::{Deserialize, Serialize};

use super::record::{OrderId, is_digest, printable};

/// The details of a receiver's result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The number of entries that it has deleted, if the order deletes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted: Option<u64>,
    /// The number of entries that the source has left out.
    pub omitted: u64,
    /// The first of those entries.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub omissions: Vec<Omission>,
    /// The first warnings, such as about metadata that could not be applied.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The name of the kind of each note. A member up to 0.4.0 reports none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub note_kinds: Vec<String>,
    /// The cause of the part's failure, if it tells more than the outcome. It is here because the signed bytes of an end
    /// cannot gain fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<ReportedCause>,
    /// The part has failed only because the export's hook has, so the whole tree is in place.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_hook_failed: bool,
    /// After that failure, the receiver has returned to an earlier release, and only keeps this one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_returned: bool,
    /// Why the hook of a release has left no output. Members up to 0.6.0 publish the end of the output itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hook_output: Option<String>,
    /// The digest of the release to which the receiver has switched, in hexadecimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// How the receiver's disk has come to differ from the release since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub difference: Option<Difference>,
    /// The later release for which the receiver has skipped this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaced_by: Option<OrderId>,
}

/// The cause of a failure. The kind is a name, so that a member can pass on the kinds of later versions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportedCause {
    /// The name of the kind.
    pub kind: String,
    /// Linux's error number.
    pub errno: Option<u16>,
    /// The receiver reports a failure that has occurred at the source.
    pub is_at_source: bool,
    /// The path, if it is short and has only printable characters.
    pub path: Option<String>,
}

/// A difference between a site's disk and a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// What differs.
    pub text: String,
    /// The order whose release the site has, if that is known.
    pub order: Option<OrderId>,
}

/// An entry that was left out without an error, such as a named pipe or a file that vanished.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Omission {
    /// Its path below the destination, with escapes.
    pub path: String,
    /// Why it was left out.
    pub reason: String,
    /// The name of that reason's kind. A member up to 0.4.0 reports none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
}

impl Report {
    /// Whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Appends a note with the name of its kind.
    pub fn add_note(&mut self, kind: &str, text: String) {
        self.notes.push(text);
        self.note_kinds.push(kind.to_owned());
    }

    /// One sentence about the omitted entries, if there are any.
    pub fn describe_omissions(&self) -> Option<String> {
        let count = match self.omitted {
            0 => return None,
            1 => "1 entry was".to_owned(),
            omitted => format!("{omitted} entries were"),
        };
        let example = self.omissions.first().map(|first| format!(" ({}: {})", first.path, first.reason));
        Some(format!("{count} left out{}", example.unwrap_or_default()))
    }

    /// Bounds the lists and the texts, and removes control characters.
    pub(super) fn sanitized(self) -> Self {
        let mut omissions = Vec::new();
        let mut bytes = 0;
        for omission in self.omissions.iter().take(OMISSIONS_MAX) {
            let path = printable(&omission.path, TEXT_BYTES_MAX);
            let reason = printable(&omission.reason, TEXT_BYTES_MAX);
            bytes += path.len() + reason.len();
            if bytes > OMISSIONS_BYTES_MAX {
                break;
            }
            omissions.push(Omission {
                path,
                reason,
                kind: omission.kind.as_ref().map(|kind| printable(kind, KIND_BYTES_MAX)),
            });
        }
        let kept = self.kept_notes();
        let note_bytes_max = TEXT_BYTES_MAX.min(NOTES_BYTES_MAX / kept.len().max(1));
        let notes = kept.iter().map(|index| printable(&self.notes[*index], note_bytes_max)).collect();
        let kinds = kept.iter().filter_map(|index| self.note_kinds.get(*index));
        let note_kinds = kinds.map(|kind| printable(kind, KIND_BYTES_MAX)).collect();
        let cause = self.cause.map(|cause| ReportedCause {
            kind: printable(&cause.kind, KIND_BYTES_MAX),
            // An altered path would name another file.
            path: cause.path.filter(|path| printable(path, TEXT_BYTES_MAX) == *path),
            ..cause
        });
        // The end of the output usually has the error.
        let hook_output = self.hook_output.map(|output| last_lines(&output, TEXT_BYTES_MAX));
        let digest = self.digest.filter(|digest| is_digest(digest));
        let difference =
            self.difference.map(|it| Difference { text: printable(&it.text, TEXT_BYTES_MAX), ..it });
        Self { omissions, notes, note_kinds, cause, hook_output, digest, difference, ..self }
    }

    /// The indexes of the first notes, and of the first note of each further kind.
    fn kept_notes(&self) -> Vec<usize> {
        let mut kept: Vec<usize> = Vec::new();
        for index in 0..self.notes.len() {
            let is_new_kind =
                kept.iter().all(|known| self.note_kinds.get(*known) != self.note_kinds.get(index));
            if index < FIRST_NOTES || (is_new_kind && kept.len() < NOTES_MAX) {
                kept.push(index);
            }
        }
        kept
    }
}

/// The end of a program's output, without control characters other than line breaks.
pub fn last_lines(output: &str, bytes_max: usize) -> String {
    let lines: Vec<String> = output.lines().map(|line| printable(line, usize::MAX)).collect();
    let text = lines.join("\n");
    let text = text.trim_end();
    let (omitted, end) = text.split_at(text.ceil_char_boundary(text.len().saturating_sub(bytes_max)));
    let starts_within_line = !omitted.is_empty() && !omitted.ends_with('\n');
    let kept = match end.split_once('\n') {
        // A short fragment only confuses, but a long one may be the error itself.
        Some((fragment, rest)) if starts_within_line && fragment.len() < rest.len() => rest,
        _ => end,
    };
    kept.trim_start_matches('\n').to_owned()
}

const OMISSIONS_MAX: usize = 10;
const OMISSIONS_BYTES_MAX: usize = 800;
const FIRST_NOTES: usize = 2;
/// This exceeds the number of kinds of notes.
const NOTES_MAX: usize = 24;
const NOTES_BYTES_MAX: usize = 900;
const KIND_BYTES_MAX: usize = 32;
const TEXT_BYTES_MAX: usize = 300;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_of_a_hook_keeps_its_end_and_its_line_breaks() {
        let sanitized = |output| Report { hook_output: Some(output), ..Report::default() }.sanitized();
        for (output, expected) in [
            ("\none\r\n\x1b[2Jtwo\n\n".to_owned(), "one\n [2Jtwo".to_owned()),
            ("  a frame\n".repeat(99) + "error", "  a frame\n".repeat(29) + "error"),
            ("é".repeat(999) + "\nexit", "é".repeat(147) + "\nexit"),
        ] {
            let report = sanitized(output);
            assert_eq!(report.hook_output, Some(expected));
            assert_eq!(report.clone().sanitized(), report);
        }
    }

    #[test]
    fn notes_of_one_kind_do_not_displace_another_kind() {
        let mut report = Report::default();
        (0..50).for_each(|number| report.add_note("xattrs_omitted", number.to_string()));
        report.add_note("owners_refused", "last".to_owned());
        let report = report.sanitized();
        assert_eq!(report.notes, ["0", "1", "last"]);
        assert_eq!(report.note_kinds[2], "owners_refused");
        assert_eq!(report.clone().sanitized(), report);
    }
}
