//! Attaches the socket program to a cgroup with a BPF link, which replaces that of a previous process.
use std::fs::File;
use std::path::{Path, PathBuf};

use aya::{
    Ebpf,
    programs::{CgroupAttachMode, ProgramError, SockOps, links::FdLink},
};
use dwcp_abi::bpf::SOCKET_PROGRAM;

use super::{
    cgroup,
    pins::{BpfLink, Pins},
};

/// The socket program's attachment state.
#[derive(Debug)]
pub(super) enum Attachment {
    /// Attached to this cgroup.
    On {
        /// Its directory.
        cgroup: PathBuf,
        /// The cgroup id, which changes if the cgroup is recreated.
        id: u64,
        link: BpfLink,
    },
    /// This cgroup does not exist.
    Missing(PathBuf),
    /// Not attached, for this reason.
    Off(String),
}

impl Attachment {
    /// Whether the cgroup was removed, created or recreated. systemd recreates a unit's cgroup at each start.
    pub(super) fn is_stale(&self) -> bool {
        match self {
            Self::On { cgroup, id, .. } => cgroup::id(cgroup).ok() != Some(*id),
            Self::Missing(cgroup) => cgroup.is_dir(),
            Self::Off(_) => false,
        }
    }

    /// Attaches to `wanted`, or to the node's cgroup. The old attachment is removed once the new one works.
    pub(super) fn set(&mut self, ebpf: &mut Ebpf, wanted: Option<&Path>, pins: Option<&Pins>) {
        let directory = match cgroup::directory(wanted) {
            Ok(directory) => directory,
            Err(reason) => return self.off(reason),
        };
        let Ok(id) = cgroup::id(&directory) else {
            tracing::warn!(cgroup = %directory.display(), "the cgroup does not exist; connections are not paced per class until it does");
            *self = Self::Missing(directory);
            return;
        };
        if matches!(self, Self::On { cgroup, id: known, .. } if *cgroup == directory && *known == id) {
            return self.set_pins(pins);
        }
        match attach(ebpf, &directory) {
            Ok(link) => {
                tracing::info!(cgroup = %directory.display(), "connections are tracked and paced per class");
                *self = Self::On { cgroup: directory, id, link: BpfLink::Open(link) };
                self.set_pins(pins);
            }
            Err(error) => self.off(format!("{}: {}", directory.display(), super::first_line(&*error))),
        }
    }

    pub(super) fn set_pins(&mut self, pins: Option<&Pins>) {
        let (cgroup, id, link) = match std::mem::replace(self, Self::Off(String::new())) {
            Self::On { cgroup, id, link } => (cgroup, id, link),
            other => {
                *self = other;
                return;
            }
        };
        let link = match pins {
            Some(pins) => link.pinned(&pins.link(PIN_NAME)),
            None => link.unpinned(),
        };
        *self = match link {
            Some(link) => Self::On { cgroup, id, link },
            None => Self::Off("its BPF link was lost; restart the dataplane".to_owned()),
        };
    }

    fn off(&mut self, reason: String) {
        tracing::warn!(reason, "connections are not paced per class; everything else works");
        *self = Self::Off(reason);
    }
}

fn attach(ebpf: &mut Ebpf, directory: &Path) -> Result<FdLink, Box<dyn std::error::Error>> {
    let cgroup = File::open(directory)?;
    let program: &mut SockOps =
        ebpf.program_mut(SOCKET_PROGRAM).ok_or(ProgramError::NotLoaded)?.try_into()?;
    // A link never displaces other programs, and accepts no flag to request that (cgroup_bpf_link_attach).
    let id = program.attach(cgroup, CgroupAttachMode::Single)?;
    Ok(FdLink::try_from(program.take_link(id)?)?)
}

/// The link's name among the pins.
pub(super) const PIN_NAME: &str = "socket";
