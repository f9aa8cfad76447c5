//! Shows the phase of a sync or a move, with its bytes and its ETA.
use std::cell::{Cell, RefCell};

use dwcp_vm::decide::{Action, End, Step};
use serde::Serialize;

use crate::arguments;
use crate::context::Context;
use crate::output::plain;
use crate::progress::Display;
use crate::units;

pub(super) struct Progress<'a> {
    context: &'a Context,
    guest: &'a str,
    display: RefCell<Display>,
    phase: Cell<Option<Phase>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Phase {
    Connect,
    Check,
    Prepare,
    Freeze,
    Send,
    Install,
    Migrate,
    Release,
    Merge,
}

impl Phase {
    /// Steps that only write a record continue the phase before them.
    pub(super) fn of(step: &Step) -> Option<Self> {
        match step {
            Step::Connect => Some(Self::Connect),
            Step::Check => Some(Self::Check),
            Step::Send => Some(Self::Send),
            Step::Migrate => Some(Self::Migrate),
            Step::Act(end, actions) => actions.iter().find_map(|action| match action {
                Action::PrepareStage(..) => Some(Self::Prepare),
                Action::BeginBackup { .. } | Action::AddOverlays => Some(Self::Freeze),
                Action::Install | Action::InstallCopy => Some(Self::Install),
                Action::Run | Action::Define if *end == End::Far => Some(Self::Release),
                Action::Merge(_) => Some(Self::Merge),
                _ => None,
            }),
            Step::Recheck | Step::Finish(_) => None,
        }
    }

    fn text(self) -> &'static str {
        match self {
            Self::Connect => "connecting",
            Self::Check => "checking both hosts",
            Self::Prepare => "preparing the destination",
            Self::Freeze => "taking a snapshot of the disks",
            Self::Send => "sending",
            Self::Install => "installing the disks",
            Self::Migrate => "migrating RAM and recent writes",
            Self::Release => "handing the guest over",
            Self::Merge => "merging the overlays",
        }
    }
}

impl<'a> Progress<'a> {
    pub(super) fn new(context: &'a Context, guest: &'a str, mode: arguments::Progress) -> Self {
        Self { context, guest, display: RefCell::new(Display::new(context, mode)), phase: Cell::new(None) }
    }

    pub(super) fn begin(&self, phase: Option<Phase>) {
        if phase.is_some() && self.phase.replace(phase) != phase {
            self.show(None, 0, 0, None);
            self.tick();
        }
    }

    /// Updates the present phase.
    pub(super) fn show(&self, disk: Option<&str>, done: u64, total: u64, eta_seconds: Option<u64>) {
        let Some(phase) = self.phase.get() else { return };
        let mut text = format!("{}: {}", plain(self.guest), phase.text());
        text.extend(disk.map(|disk| format!(" {disk}")));
        text.extend((total > 0).then(|| format!(": {} of {}", units::bytes(done), units::bytes(total))));
        text.extend(eta_seconds.map(|seconds| format!(", {} left", units::seconds(seconds))));
        let report = serde_json::json!({
            "schema": "dwcp.vm.progress/1", "guest": self.guest, "phase": phase, "disk": disk,
            "bytes_done": done, "bytes_total": total, "eta_seconds": eta_seconds,
        });
        // A closed output must not stop a move halfway.
        drop(self.display.borrow_mut().show(&report, done, total, text));
    }

    pub(super) fn note(&self, text: &str) {
        self.display.borrow().note(self.context, &format!("{}: {text}", plain(self.guest)));
    }

    pub(super) fn tick(&self) {
        self.display.borrow_mut().tick();
    }

    pub(super) fn clear(&self) {
        self.display.borrow_mut().clear();
    }
}
