//! `dwcp vm list`: each guest's role, and the age of its standbys.
use dwcp_vm::decide::{State, View};
use dwcp_vm::libvirt;
use dwcp_vm::record::{Record, Role};
use serde::Serialize;

use super::{error_of, now_ms};
use crate::arguments::VmList;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use crate::units;

#[derive(Serialize)]
struct Guest {
    name: String,
    role: &'static str,
    state: Option<State>,
    /// The host that this copy came from or is leaving for.
    peer: Option<String>,
    /// This host's own copy has no `host`.
    standbys: Vec<Standby>,
    conflict: Option<String>,
    has_overlays: bool,
    /// The files of this host's standby that are missing, or have been changed since they arrived.
    damaged_files: Vec<String>,
}

#[derive(Serialize)]
struct Standby {
    host: Option<String>,
    age_seconds: u64,
}

pub(super) fn run(context: &Context, arguments: &VmList) -> Result<Code, CliError> {
    let all = libvirt::guests().map_err(error_of)?.into_iter();
    let wanted = all.filter(|(name, _)| arguments.guest.as_ref().is_none_or(|guest| guest == name));
    let guests = Vec::from_iter(wanted.map(|(name, view)| Guest::new(name, view)));
    if let Some(guest) = &arguments.guest
        && guests.is_empty()
    {
        return Err(CliError::general(format!("this host has no guest or standby named '{}'", plain(guest))));
    }
    if context.json {
        output::json_line(&serde_json::json!({"schema": "dwcp.vm.list/1", "guests": guests}))?;
    } else if guests.is_empty() {
        output::result("this host has no guests or standbys\n")?;
    } else {
        let mut table = Table::new(&["GUEST", "ROLE", "STATE", "STANDBY"].map(|name| (name, Align::Left)));
        guests.iter().for_each(|guest| table.row(guest.cells()));
        let warnings: String = guests.iter().filter_map(Guest::warning).collect();
        output::result(&(table.render() + &warnings))?;
    }
    let Some(max_age) = arguments.max_age else { return Ok(Code::Ok) };
    let is_stale = |guest: &&Guest| {
        guest.conflict.is_some()
            || !guest.damaged_files.is_empty()
            || guest.standbys.iter().all(|standby| standby.age_seconds > max_age.as_secs())
    };
    let stale = Vec::from_iter(guests.iter().filter(is_stale).map(|guest| plain(&guest.name)));
    if stale.is_empty() {
        return Ok(Code::Ok);
    }
    Err(CliError::general(format!(
        "no usable standby from the last {}: {}",
        units::seconds(max_age.as_secs()),
        stale.join(", ")
    )))
}

impl Guest {
    fn new(name: String, view: View) -> Self {
        let state = view.domain.as_ref().map(|domain| domain.state);
        let plain = Self {
            name,
            role: "primary",
            state,
            peer: None,
            standbys: Vec::new(),
            conflict: None,
            has_overlays: false,
            damaged_files: Vec::new(),
        };
        let damaged = Vec::from_iter(view.damaged_files().map(|file| file.path.clone()));
        let is_of_deleted_guest = |role, uuid: &str| {
            role == Role::Primary && view.domain.as_ref().is_some_and(|domain| domain.uuid != uuid)
        };
        let Some(record) =
            view.record.filter(|record| !is_of_deleted_guest(record.role, &record.layout.uuid))
        else {
            return plain;
        };
        let standby =
            |host, taken_ms: u64| Standby { host, age_seconds: now_ms().saturating_sub(taken_ms) / 1000 };
        let standbys = match record.role {
            Role::Standby | Role::Arriving(_) => {
                Vec::from_iter(record.taken_ms.map(|taken_ms| standby(None, taken_ms)))
            }
            _ => record.standbys.into_iter().map(|noted| standby(Some(noted.host), noted.taken_ms)).collect(),
        };
        let role = match record.role {
            Role::Primary => "primary",
            Role::Leaving(_) => "leaving",
            Role::Arriving(_) => "arriving",
            Role::Starting { .. } => "starting",
            Role::Standby => "standby",
        };
        let peer = (record.role != Role::Primary).then_some(record.peer);
        let damaged_files =
            if record.role == Role::Standby && !standbys.is_empty() { damaged } else { Vec::new() };
        let Record { conflict, has_overlays, .. } = record;
        Self { role, peer, standbys, conflict, has_overlays, damaged_files, ..plain }
    }

    fn cells(&self) -> [String; 4] {
        let peer = plain(self.peer.as_deref().unwrap_or_default());
        let state = match self.state {
            Some(State::Running) => "running",
            Some(State::Paused) => "paused",
            Some(State::Off) => "shut off",
            None => "not defined",
        };
        let standbys = self.standbys.iter().map(|standby| {
            let place = standby
                .host
                .as_ref()
                .map_or_else(|| format!("from {peer}"), |host| format!("on {}", plain(host)));
            format!("{place}, {} old", units::seconds(standby.age_seconds))
        });
        let none =
            if self.role == "standby" { format!("from {peer}, incomplete") } else { "none".to_owned() };
        let standbys =
            Some(Vec::from_iter(standbys).join("; ")).filter(|text| !text.is_empty()).unwrap_or(none);
        [plain(&self.name), self.role.to_owned(), state.to_owned(), standbys]
    }

    fn warning(&self) -> Option<String> {
        let peer = plain(self.peer.as_deref().unwrap_or_default());
        let text = match (&self.conflict, self.role) {
            (Some(host), _) => format!(
                "CONFLICT: its standby on {} has been started; two copies may be running",
                plain(host)
            ),
            (None, "leaving") => {
                format!("is moving to {peer}; if that command has ended, run `dwcp vm move` here again")
            }
            (None, "arriving") => {
                format!("is arriving; if that command has ended, run `dwcp vm move` on {peer} again")
            }
            (None, "starting") => {
                "is being started; if that command has ended, run `dwcp vm start` here".to_owned()
            }
            (None, "primary") if self.has_overlays => {
                "is being moved; if that command has ended, run `dwcp vm move` or `sync` here again"
                    .to_owned()
            }
            (None, "standby") if !self.damaged_files.is_empty() => format!(
                "these files are missing or have been changed: {}; run `dwcp vm sync` on {peer} again",
                plain(&self.damaged_files.join(", "))
            ),
            (None, _) => return None,
        };
        Some(format!("{}: {text}\n", plain(&self.name)))
    }
}
