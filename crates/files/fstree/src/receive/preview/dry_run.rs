//! The dry run of one entry: decides whether a real run would write it, keep the existing file or fail, without
//! changing anything. [`super::forecast`] classifies the change and [`super::tally`] counts it, as in a real run.
use dwcp_abi::wire::{Change, Entry, EntryKind};
use nix::dir::Type;
use nix::errno::Errno;

use super::forecast::Forecast;
use crate::destination::target::IsOnlyEntry;
use crate::error::EntryError;
use crate::metadata::kind_of;
use crate::paths::regular::is_regular;
use crate::receive::compare::quick_check::find_examined;
use crate::receive::context::Context;
use crate::receive::deletion::seen_names::SeenAs;
use crate::receive::placer::Placer;
use crate::receive::tree::Existing;
use crate::receive::write::hard_links::{Links, link_error};
use crate::receive::write::special;
use crate::receive::write::write_entry::EntryOutcome;

/// Returns `Stored` for an entry that would be created or replaced and `Skipped` for one that would stay.
pub(crate) fn dry_run_entry(
    cx: &mut Context,
    links: &mut Links,
    placer: &mut Placer,
    entry: &Entry<'_>,
    sole: IsOnlyEntry,
    forecast: &Forecast,
) -> Result<EntryOutcome, EntryError> {
    let mut is_kept = !matches!(forecast.if_written, Some(Change::Created | Change::Replaced));
    match entry.header.kind {
        EntryKind::DirectoryFinal => {
            placer.dir_metadata_list.push(&entry.header, entry.name, &[]);
            return Ok(EntryOutcome::Stored(0));
        }
        EntryKind::HardLink => return links.defer_link(cx, placer, entry, sole),
        EntryKind::Directory if entry.name.is_empty() => {
            cx.tree.root_entry = Some((entry.header, entry.extra.to_vec()));
        }
        EntryKind::Special => drop(special::admit(&cx.plan, entry)?),
        EntryKind::InlineFile | EntryKind::Patched | EntryKind::Object | EntryKind::Offered => {
            is_kept = forecast.existing.as_ref().is_some_and(|existing| would_keep(cx, existing, entry));
        }
        EntryKind::Directory | EntryKind::Symlink | EntryKind::Failed | EntryKind::StreamEnd => {}
    }
    dry_run_replacement(cx, placer, forecast)?;
    Ok(if is_kept { EntryOutcome::Skipped } else { EntryOutcome::Stored(0) })
}

/// Fails as a real run would if a directory keeps the name of the link's target.
pub(crate) fn dry_run_link(
    cx: &mut Context,
    placer: &mut Placer,
    name: &[u8],
    target: &[u8],
    forecast: &Forecast,
) -> Result<(), EntryError> {
    let is_blocked = !cx.plan.hides_destination
        && !cx.sent.may_have(target, SeenAs::Replacement)
        && cx.tree.stat_of(target).is_some_and(|stat| !is_regular(&stat));
    if is_blocked {
        return Err(link_error(Errno::EINVAL, name));
    }
    dry_run_replacement(cx, placer, forecast)
}

/// If a directory has the entry's name, counts what would be deleted with it, or fails as a real run would.
fn dry_run_replacement(cx: &mut Context, placer: &mut Placer, forecast: &Forecast) -> Result<(), EntryError> {
    match &forecast.existing {
        Some(existing) if kind_of(&existing.stat) == Some(Type::Directory) => {
            placer.replacing(cx).dry_run(&existing.parent, existing.leaf(), &existing.path)
        }
        Some(_) | None => Ok(()),
    }
}

fn would_keep(cx: &mut Context, existing: &Existing, entry: &Entry<'_>) -> bool {
    let inodes = &mut cx.shared_inodes;
    find_examined(&cx.plan, Some(&existing.as_examined()), &existing.parent, existing.leaf(), entry)
        .is_some_and(|same| inodes.claim(&same.stat, entry, cx.policy, &cx.attributes))
}
