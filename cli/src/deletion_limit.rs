//! Shares `--max-delete` between the two transfers of `--delete-before`. The second one deletes too: directories that
//! files replace, and entries that the source has lost in the meantime.
use dwcp_api::{SafeguardedRequest, Transfer, TransferState};

use crate::context::Context;

/// Lowers the limit of the main request by the deletions of the first transfer, which has ended.
pub(crate) fn deduct(context: &Context, request: &mut SafeguardedRequest, first: &Transfer) {
    let Some(limit) = request.safeguards.max_delete else { return };
    let deleted = match &first.changes {
        Some(changes) => changes.deleted,
        None if first.state == TransferState::Done => 0,
        // The receiver may have deleted entries before it was lost.
        None => limit,
    };
    let rest = limit.saturating_sub(deleted);
    if rest < limit {
        context.note(&format!(
            "dwcp: the early deletion has left {rest} of --max-delete={limit} for the main transfer"
        ));
    }
    request.safeguards.max_delete = Some(rest);
}
