//! Reports the entries of a job that only lists its sources, with their digests if `dwcp diff` has asked for them.
use dwcp_abi::wire::{Entry, EntryKind, ErrorCode, ItemAction, ItemKind, Node, ReportContent, ReportRecord};

use super::itemize::item;
use crate::error::EntryError;
use crate::receive::context::Context;
use crate::receive::write::special;
use crate::storage::extents::sparse_record;

pub(super) fn report_entry(cx: &mut Context, entry: &Entry<'_>) -> Result<(), EntryError> {
    if entry.header.kind == EntryKind::DirectoryFinal {
        return Ok(());
    }
    let item = item(ItemAction::Listed, entry);
    if !cx.plan.report.digests {
        cx.ledger.report.push(&ReportRecord::Item(item));
        cx.ledger.report_node_kind(entry);
        return Ok(());
    }
    let missing =
        || EntryError::new(ErrorCode::Protocol, entry.name, "the sender has not described its content");
    let digest: &[u8] = match item.kind {
        ItemKind::File => {
            sparse_record(entry.extra).filter(|digest| digest.len() == blake3::OUT_LEN).ok_or_else(missing)?
        }
        ItemKind::Device | ItemKind::Special => &node_digest(special::node(entry.extra).ok_or_else(missing)?),
        ItemKind::Directory | ItemKind::Symlink => &[],
    };
    cx.ledger.report.push(&ReportRecord::Content(ReportContent { item, digest }));
    Ok(())
}

/// Reports a file that a limit on the size leaves out, because its counterpart may be within that limit.
pub(super) fn report_unselected(cx: &mut Context, entry: &Entry<'_>) {
    if cx.plan.report.digests {
        let item = item(ItemAction::Skipped, entry);
        cx.ledger.report.push(&ReportRecord::Content(ReportContent { item, digest: &[] }));
    }
}

fn node_digest(node: Node) -> [u8; 32] {
    blake3::hash([node.kind as u32, node.major, node.minor].map(u32::to_le_bytes).as_flattened()).into()
}
