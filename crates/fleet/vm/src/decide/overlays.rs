//! What becomes of the overlays of a guest that stays on its host. An overlay is deleted only after DWCP itself has merged
//! it, and if nothing refers to it.
use super::{Action, Overlay, Shape, View};
use crate::Problem;

/// The next actions that merge or delete an overlay.
pub(super) fn next(view: &View) -> Option<Vec<Action>> {
    // A saved image names the files on which the guest will continue.
    let shape = view.shape.as_ref().filter(|shape| !shape.has_managed_save)?;
    let is_done = |overlay: &Overlay| overlay.is_merged && !is_used(shape, overlay);
    let mut free = view.overlays.iter().filter(|overlay| !overlay.is_needed);
    let overlay = free.find(|overlay| is_top(shape, overlay) || is_done(overlay))?;
    let action = if is_top(shape, overlay) { Action::Merge } else { Action::RemoveOverlay };
    Some(vec![action(overlay.clone())])
}

/// Names the record's overlays that must stay, once no other can be merged.
pub(super) fn kept(guest: &str, view: &View) -> Option<Problem> {
    view.record.as_ref().filter(|record| record.has_overlays)?;
    let shape = view.shape.as_ref()?;
    if view.overlays.is_empty() || next(view).is_some() {
        return None;
    }
    let paths = Vec::from_iter(view.overlays.iter().map(|overlay| overlay.path.as_str())).join(", ");
    let (cause, hint) = if shape.has_managed_save {
        ("was saved", "start the guest, and run the command again")
    } else if view.overlays.iter().all(|overlay| is_used(shape, overlay)) {
        (
            "got a snapshot",
            "the guest has all its writes and needs those files; once `virsh blockcommit --active --pivot` has merged a \
             disk's chain, remove its kept file",
        )
    } else {
        (
            "lost or changed a disk",
            "a file that the guest no longer uses may have the disk's latest writes; unless another program has merged it, \
             run `qemu-img commit` on it while the disk is not in use, and then remove it",
        )
    };
    let message =
        format!("'{guest}' {cause} during its move, so it stays here, and these files were kept: {paths}");
    Some(Problem::failure(message).with_hint(hint))
}

fn is_top(shape: &Shape, overlay: &Overlay) -> bool {
    let chain = shape.chains.get(&overlay.file.target);
    chain.is_some_and(|chain| chain.first() == Some(&overlay.path))
}

fn is_used(shape: &Shape, overlay: &Overlay) -> bool {
    shape.chains.values().any(|chain| chain.contains(&overlay.path))
}
