//! Prints the result of a set-up command, which says so if the node already had the requested state.
use dwcp_api::Applied;
use serde::Serialize;

use crate::context::Context;
use crate::exit::CliError;
use crate::output::{self, plain};

/// With `--json`, prints the document and its field `changed`. Otherwise `print_change` describes a change, or a note says
/// that there was none. `state` is the reason for that, such as "There is no tunnel 5432".
pub(crate) fn report<T: Serialize>(
    context: &Context,
    applied: &Applied<T>,
    state: &str,
    print_change: impl FnOnce(&T) -> Result<(), CliError>,
) -> Result<(), CliError> {
    if context.json {
        return output::json(applied);
    }
    if applied.changed {
        return print_change(&applied.document);
    }
    note_unchanged(context, state);
    Ok(())
}

/// The note of [`report`], for a command that prints its document later.
pub(crate) fn note_unchanged(context: &Context, state: &str) {
    context.note(&format!("{}; nothing changed.", plain(state)));
}
