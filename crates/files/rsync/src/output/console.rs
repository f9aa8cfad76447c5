//! Writes the informational output of `dwcp sync`, as `-8` and `--stderr` direct.
use std::io::Write as _;
use std::sync::Once;

use dwcp_terminal::exit::CliError;
use dwcp_terminal::output;

/// The global options of `dwcp` that decide how much is printed.
#[derive(Debug, Clone, Copy, Default)]
pub struct Verbosity {
    /// The number of `-v`.
    pub level: u8,
    /// Only results and errors are printed.
    pub is_quiet: bool,
    /// One JSON object replaces the text.
    pub is_json: bool,
}

/// Where and how text is written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Console {
    pub(crate) verbosity: Verbosity,
    pub(crate) uses_stderr: bool,
    pub(crate) has_8_bits: bool,
    /// The command changes nothing, so its output is its only result.
    pub(crate) is_result: bool,
}

impl Console {
    pub(super) fn print(self, text: &str) -> Result<(), CliError> {
        if self.verbosity.is_quiet || self.verbosity.is_json {
            return Ok(());
        }
        let bytes = if self.has_8_bits { with_8_bits(text) } else { text.into() };
        if self.uses_stderr {
            // A failure to write to stderr cannot be reported anywhere.
            drop(std::io::stderr().write_all(&bytes));
            return Ok(());
        }
        // As in rsync, a closed pipe is not an error.
        match output::ignore_closed(output::bytes(&bytes)) {
            // A backup matters more than its list of changes. rsync also continues, and keeps its exit code.
            Err(failure) if !self.is_result => {
                static WARNING: Once = Once::new();
                WARNING.call_once(|| {
                    output::error(&format!("dwcp: warning: {}; the transfer continues", failure.message))
                });
                Ok(())
            }
            printed => printed,
        }
    }
}

/// Restores the bytes above 127 that [`super::items::escaped`] has written as `\#ooo`.
fn with_8_bits(text: &str) -> Vec<u8> {
    let mut parts = text.split("\\#");
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        match part.get(..3).map(|digits| u8::from_str_radix(digits, 8)) {
            Some(Ok(byte @ 128..)) => bytes.extend([byte].into_iter().chain(part.bytes().skip(3))),
            Some(_) | None => bytes.extend("\\#".bytes().chain(part.bytes())),
        }
    }
    bytes
}
