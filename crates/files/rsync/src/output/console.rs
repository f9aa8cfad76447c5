//! Writes the informational output of `dwcp sync`, as `-8` and `--stderr` direct.
use std::io::Write as _;
use std::sync::Once;

use crate::context::Context;
use crate::exit::CliError;
use crate::output::{self, plain};
use crate::rsync_options::{Opt, Settings};

/// Where and how text is written.
#[derive(Debug, Clone, Copy)]
pub(super) struct Console {
    uses_stderr: bool,
    has_8_bits: bool,
    /// The command changes nothing, so its output is its only result.
    is_result: bool,
}

impl Console {
    pub(super) fn new(settings: &Settings) -> Result<Self, CliError> {
        let mode = settings.value(Opt::Stderr).map(|mode| plain(&mode.to_string_lossy()));
        // rsync accepts any abbreviation. All messages pass through the client, so two of its modes are the same.
        let uses_stderr = match mode.as_deref() {
            None => settings.has(Opt::MessagesToStderr),
            Some(mode) if "errors".starts_with(mode) || "client".starts_with(mode) => false,
            Some(mode) if "all".starts_with(mode) => true,
            Some(mode) => {
                return Err(CliError::usage(format!("--stderr: '{mode}' is not errors, all or client")));
            }
        };
        Ok(Self {
            uses_stderr,
            has_8_bits: settings.has(Opt::EightBitOutput),
            is_result: settings.has(Opt::DryRun),
        })
    }

    pub(super) fn print(self, context: &Context, text: &str) -> Result<(), CliError> {
        if context.quiet || context.json {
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
