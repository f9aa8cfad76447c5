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
    /// The part has failed only because the export's hook has, so the whole tree is in place.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_hook_failed: bool,
    /// The start of that hook's error output, if the order is a release.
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
}

impl Report {
    /// Whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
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
            omissions.push(Omission { path, reason });
        }
        let notes = self.notes.iter().take(NOTES_MAX).map(|note| printable(note, TEXT_BYTES_MAX)).collect();
        let hook_output = self.hook_output.map(|output| printable(&output, TEXT_BYTES_MAX));
        let digest = self.digest.filter(|digest| is_digest(digest));
        let difference =
            self.difference.map(|it| Difference { text: printable(&it.text, TEXT_BYTES_MAX), ..it });
        Self { omissions, notes, hook_output, digest, difference, ..self }
    }
}

const OMISSIONS_MAX: usize = 10;
const OMISSIONS_BYTES_MAX: usize = 800;
const NOTES_MAX: usize = 2;
const TEXT_BYTES_MAX: usize = 300;
