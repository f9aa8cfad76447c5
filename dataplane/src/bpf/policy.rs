//! The eBPF part of the runtime configuration. Built from IPC messages and applied by `Programs`.
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use dwcp_abi::bpf::{Class, ClassPolicy, FlowKey, address_words};
use dwcp_abi::codec::CodecError;
use dwcp_abi::ipc;

/// Traffic classes, their selectors, and the guard.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Policy {
    /// The eBPF programs are disabled.
    pub is_off: bool,
    /// The egress program enforces the rates of paths and the limits of uplinks.
    pub paces_paths: bool,
    /// Indexed by class number. The entry of [`Class::Other`] applies to unclassified traffic.
    pub classes: [ClassPolicy; Class::COUNT],
    /// Selectors for each class, in addition to the node's listening ports.
    pub selectors: Vec<(Class, Selector)>,
    /// Listening ports of peers. They identify lanes only together with a peer's address.
    pub peer_ports: BTreeSet<u16>,
    /// The cgroup whose sockets are paced; `None` means the node's cgroup.
    pub cgroup: Option<PathBuf>,
    /// The guard of the peer port.
    pub guard: GuardPolicy,
}

impl Policy {
    /// Whether the policy has settings that must outlive this process.
    #[must_use]
    pub fn is_persistent(&self) -> bool {
        !self.is_off
            && (self.classes.iter().any(|class| !class.is_empty()) || self.guard.mode != GuardMode::Off)
    }

    /// The effective policy. A disabled policy keeps only its cgroup, whose connections get their original rates back.
    #[cfg(feature = "ebpf")]
    #[must_use]
    pub(super) fn effective(&self) -> Self {
        if !self.is_off {
            return self.clone();
        }
        Self { is_off: true, cgroup: self.cgroup.clone(), ..Self::default() }
    }

    /// Handles the first eBPF message of a configuration.
    pub fn begin(&mut self, message: &ipc::Ebpf<'_>) {
        self.is_off = !message.enabled;
        self.paces_paths = message.pacing;
        self.cgroup = (!message.cgroup.is_empty()).then(|| path(message.cgroup));
        self.guard = GuardPolicy {
            mode: match message.guard {
                ipc::GuardMode::Off => GuardMode::Off,
                ipc::GuardMode::On => GuardMode::On,
                ipc::GuardMode::Force => GuardMode::Forced,
            },
            source_per_s: message.guard_source_per_s,
            total_per_s: message.guard_total_per_s,
        };
    }

    /// Sets the policy of one class.
    ///
    /// # Errors
    /// Fails if the class is unknown.
    pub fn set_class(&mut self, message: &ipc::Class) -> Result<(), CodecError> {
        self.classes[class(message.class)? as usize] = ClassPolicy {
            flow_bytes_per_s: message.flow_bytes_per_s,
            peer_bytes_per_s: message.peer_bytes_per_s,
            congestion: u64::from(message.congestion),
            priority: u64::from(message.priority),
        };
        Ok(())
    }

    /// Adds a selector to a class.
    ///
    /// # Errors
    /// Fails if the class is unknown or the value is out of range.
    pub fn add_selector(&mut self, message: &ipc::Selector<'_>) -> Result<(), CodecError> {
        let selector = match message.kind {
            ipc::SelectorKind::Port => {
                Selector::Port { protocol: message.protocol, port: message.local_port }
            }
            ipc::SelectorKind::Connection => Selector::Connection(FlowKey {
                local: address_words(message.local),
                remote: address_words(message.remote),
                ports: FlowKey::join_ports(message.local_port, message.remote_port),
                protocol: u32::from(message.protocol),
            }),
            ipc::SelectorKind::Dscp => {
                let unknown = CodecError::Unknown { field: "dscp", value: u64::from(message.value) };
                let code = u8::try_from(message.value).ok().filter(|&code| code < 64);
                Selector::Dscp(code.ok_or(unknown)?)
            }
            ipc::SelectorKind::Mark => Selector::Mark(message.value),
            ipc::SelectorKind::Cgroup => Selector::Cgroup(path(message.path)),
        };
        self.selectors.push((class(message.class)?, selector));
        Ok(())
    }
}

fn class(number: u8) -> Result<Class, CodecError> {
    let unknown = CodecError::Unknown { field: "class", value: u64::from(number) };
    Class::from_number(u32::from(number)).ok_or(unknown)
}

fn path(bytes: &[u8]) -> PathBuf {
    PathBuf::from(OsStr::from_bytes(bytes))
}

/// A rule that assigns packets to a class.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selector {
    /// A local or remote port of TCP (6) or UDP (17).
    Port {
        /// IP protocol number.
        protocol: u8,
        /// The port.
        port: u16,
    },
    /// A DSCP value. It applies if no other selector matches.
    Dscp(u8),
    /// A firewall mark.
    Mark(u32),
    /// Sockets of a cgroup, by its path relative to the cgroup2 mount point.
    Cgroup(PathBuf),
    /// One connection.
    Connection(FlowKey),
}

/// The guard's settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct GuardPolicy {
    /// Whether the guard is enabled.
    pub mode: GuardMode,
    /// Packets per second from one unknown address.
    pub source_per_s: u32,
    /// Packets per second from all unknown addresses together.
    pub total_per_s: u32,
}

/// Whether the guard is enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum GuardMode {
    /// Disabled.
    #[default]
    Off,
    /// Enabled, unless it could affect another service.
    On,
    /// Always enabled.
    Forced,
}
