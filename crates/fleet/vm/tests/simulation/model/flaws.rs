//! The faults of release 0.6.0, each as the knowledge or the step that it lacked. The simulator must find every one.
use dwcp_vm::decide::{Plan, View};

use super::host::overlay_of;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flaw {
    /// A move mirrors the top of each disk, whatever that is by then.
    IgnoresChains,
    /// An overlay that is no longer the top of its disk counts as merged.
    TrustsOverlays,
    IgnoresManagedSave,
    /// The frozen files count as unchanged.
    IgnoresStamps,
    /// The destination defines a guest that is shut off only after the source has undefined it.
    UndefinesFirst,
    /// The destination's definition can be started before the release.
    LacksGuard,
    /// A failed start leaves its record, and the next command completes it.
    KeepsFailedStart,
}

impl Flaw {
    /// Each flaw, and the promise that it must be seen to break.
    pub(crate) const ALL: [(Self, &str); 7] = [
        (Self::IgnoresChains, "a write is lost"),
        (Self::TrustsOverlays, "a detached disk has lost a write"),
        (Self::IgnoresManagedSave, "a write is lost"),
        (Self::IgnoresStamps, "the standby is torn"),
        (Self::UndefinesFirst, "no host has the guest"),
        (Self::LacksGuard, "a write is lost"),
        (Self::KeepsFailedStart, "two copies run"),
    ];

    /// Hides from the procedure what the release did not look at.
    pub(super) fn blind(self, view: &mut View, plan: &Plan) {
        let Some(shape) = &mut view.shape else { return };
        match self {
            Self::IgnoresChains => {
                let has_overlays = view.record.as_ref().is_some_and(|record| record.has_overlays);
                for (target, chain) in &mut shape.chains {
                    let Some(planned) = plan.shape.chains.get(target) else { continue };
                    let overlay = overlay_of(&planned[0]);
                    if has_overlays
                        && chain.contains(&overlay)
                        && view.record.as_ref().is_some_and(|own| own.is_frozen)
                    {
                        *chain = [vec![overlay.clone()], planned.clone()].concat();
                        shape.stored.insert(target.clone(), overlay);
                    }
                }
            }
            Self::TrustsOverlays => view.overlays.iter_mut().for_each(|overlay| overlay.is_merged = true),
            Self::IgnoresManagedSave => shape.has_managed_save = false,
            Self::IgnoresStamps => view.stamps.clear(),
            Self::UndefinesFirst | Self::LacksGuard | Self::KeepsFailedStart => {}
        }
    }
}
