//! Loads the eBPF programs, attaches them to interfaces, writes the policy, and reads counters and flows. A helper
//! thread loads them ([`Loading`]). The main thread does the rest, at most a few times a second, except that
//! workers write the rates of their paths ([`EnforcedPath`]).
//!
//! If capabilities, the object file or kernel support are missing, [`Unavailable`] gives a one-line reason
//! and the rest of the dataplane works.
mod attach;
mod cgroup;
mod enforced_path;
mod flows;
mod guard;
mod interfaces;
mod lifecycle;
mod loader;
mod log;
mod order;
mod path_maps;
mod pins;
mod policy;
mod programs;
mod socket;
mod sparse_array;
mod status;
mod tables;

use std::error::Error;
use std::io;
use std::path::PathBuf;

use dwcp_abi::bpf::{Class, Counter, Direction};
pub use enforced_path::{EnforcedPath, flow_key};
pub use flows::FlowReading;
pub use guard::tick_ns;
#[cfg(test)]
pub(crate) use lifecycle::LOADING;
pub(crate) use lifecycle::{Kernel, is_loading};
pub use loader::Loading;
pub use path_maps::PathMaps;
pub use policy::{GuardMode, GuardPolicy, Policy, Selector};
pub use programs::Programs;
pub use status::Report;

/// What to load and where to attach it.
#[derive(Debug, Clone)]
pub struct Options {
    /// Candidate paths of the object file, in order of preference. If there are none, the embedded object is loaded.
    /// See [`object_candidates`].
    pub objects: Vec<PathBuf>,
    /// Interfaces to attach to.
    pub interfaces: Interfaces,
    /// TCP ports of the node's lanes, with their classes. The guard protects the first.
    pub ports: Vec<(u16, Class)>,
    /// Directory on a bpffs for pins, and this node's name in it.
    pub pins: Option<PinLocation>,
    /// Use tc filters, as on kernels before 6.6, even if tcx is available.
    pub by_filters: bool,
}

/// The directory in which a node pins its programs and maps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PinLocation {
    /// A directory on a BPF file system, which all nodes of a host share.
    pub root: PathBuf,
    /// The name of this node's subdirectory.
    pub node: String,
}

/// Selects the interfaces to count on. Only Ethernet interfaces that are up are eligible.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Interfaces {
    /// All but loopback.
    External,
    /// All, including loopback, on which each packet is counted once as egress and once as ingress.
    All,
    /// The listed interfaces.
    Named(Vec<String>),
}

/// Why the eBPF programs are unavailable. Each message is one line.
#[derive(Debug, thiserror::Error)]
pub enum Unavailable {
    /// The object file was not found.
    #[error("no eBPF object at {tried}; build it with `cargo xtask build-ebpf`")]
    NoObject {
        /// The paths that were tried.
        tried: String,
    },
    /// The process lacks a capability.
    #[error("not permitted: needs CAP_BPF, CAP_PERFMON and CAP_NET_ADMIN ({detail})")]
    NotPermitted {
        /// The step that failed.
        detail: String,
    },
    /// The kernel rejected the object, or it is not DWCP's.
    #[error("kernel refused {object}: {detail}")]
    Refused {
        /// Path of the object file.
        object: String,
        /// First line of the error.
        detail: String,
        /// The tail of the verifier log; empty if the verifier did not run.
        verifier: String,
    },
    /// The loader thread failed.
    #[error("eBPF loader thread failed: {detail}")]
    NoThread {
        /// The error.
        detail: String,
    },
    /// A map cannot be read or written.
    #[error("map {map}: {detail}")]
    Map {
        /// Name of the map.
        map: &'static str,
        /// The error.
        detail: String,
    },
}

impl Unavailable {
    /// Formats the error for `dwcp debug ebpf`, with the verifier log.
    #[must_use]
    pub fn report(&self) -> Report {
        let mut report = Report::default();
        report.line("trouble", "programs", &self.to_string());
        if let Self::Refused { verifier, .. } = self {
            verifier.lines().for_each(|line| report.line("verifier", "", line));
        }
        report
    }
}

/// Removes the pins and filters of this node's previous process, which disables its policy.
pub fn unpin_all(location: &PinLocation) {
    let Ok(pins) = pins::Pins::new(&location.root, &location.node) else { return };
    // Filters persist only together with pins. If this node has no pins, any filters belong to another node.
    if pins.remove() {
        attach::remove_filters();
    }
}

/// Whether a previous process of this node left pins.
#[must_use]
pub fn is_pinned(location: &PinLocation) -> bool {
    pins::Pins::new(&location.root, &location.node).is_ok_and(|pins| pins.exist())
}

/// All counters. The snapshot is not atomic, because CPUs keep counting while it is read.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Snapshot {
    /// One entry for each possible CPU, indexed by CPU number.
    pub cores: Vec<CoreCounters>,
}

/// Counters of one core since the classifier was loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CoreCounters {
    /// By direction, then by class, both by number.
    pub traffic: [[Counter; Class::COUNT]; Direction::ALL.len()],
    /// Packets with malformed headers, also counted as [`Class::Other`].
    pub odd: u64,
    /// IP fragments, also counted as [`Class::Other`].
    pub fragments: u64,
}

impl CoreCounters {
    /// The counter of one direction and class.
    #[must_use]
    pub fn counter(&self, direction: Direction, class: Class) -> Counter {
        self.traffic[direction as usize][class as usize]
    }
}

impl Snapshot {
    /// Sum over all cores.
    #[must_use]
    pub fn total(&self, direction: Direction, class: Class) -> Counter {
        self.cores.iter().map(|core| core.counter(direction, class)).fold(
            Counter::default(),
            |sum, counter| Counter {
                packets: sum.packets.wrapping_add(counter.packets),
                bytes: sum.bytes.wrapping_add(counter.bytes),
            },
        )
    }

    /// IP fragments on all cores.
    #[must_use]
    pub fn fragments(&self) -> u64 {
        self.cores.iter().fold(0, |sum, core| sum.wrapping_add(core.fragments))
    }

    /// Packets with malformed headers on all cores.
    #[must_use]
    pub fn odd(&self) -> u64 {
        self.cores.iter().fold(0, |sum, core| sum.wrapping_add(core.odd))
    }
}

/// Default paths of the object file: only `DWCP_EBPF_OBJECT` if it is set, otherwise next to this executable and then
/// the packaged path. An executable with an embedded object uses neither default, because it may be of another version.
#[must_use]
pub fn object_candidates() -> Vec<PathBuf> {
    if let Some(chosen) = std::env::var_os("DWCP_EBPF_OBJECT") {
        return vec![chosen.into()];
    }
    if !EMBEDDED_OBJECT.is_empty() {
        return Vec::new();
    }
    let adjacent = std::env::current_exe().ok().map(|program| program.with_file_name("dwcp-ebpf.o"));
    adjacent.into_iter().chain([PathBuf::from(PACKAGED_OBJECT)]).collect()
}

fn load_error(object: &str, error: &(dyn Error + 'static)) -> Unavailable {
    tracing::debug!(%error, object, "cannot load the eBPF programs");
    let message = error.to_string();
    let tail = message.len().saturating_sub(VERIFIER_BYTES_MAX);
    let verifier = match message.contains('\n') {
        true => message[message.ceil_char_boundary(tail)..].to_owned(),
        false => String::new(),
    };
    if verifier.is_empty() && is_permission(error) {
        return Unavailable::NotPermitted { detail: first_line(error) };
    }
    Unavailable::Refused { object: object.to_owned(), detail: first_line(error), verifier }
}

/// Whether a permission error caused this error. Verifier rejections use the same errno, but come with a multi-line
/// log.
fn is_permission(error: &(dyn Error + 'static)) -> bool {
    causes(error)
        .filter_map(|error| error.downcast_ref::<io::Error>())
        .any(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

/// The error and its sources, outermost first.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// Summarises an error in one line, because verifier logs are pages long.
fn first_line(error: &(dyn Error + 'static)) -> String {
    let last = causes(error).last().map(ToString::to_string).unwrap_or_default();
    let message = error.to_string();
    let first = message.lines().next().unwrap_or_default().to_owned();
    if last.is_empty() || first.contains(&last) || last.contains('\n') {
        first
    } else {
        format!("{first}: {last}")
    }
}

fn listed(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ")
}

/// Length of the verifier log's tail to keep. The reason is at the end.
const VERIFIER_BYTES_MAX: usize = 2048;
/// The object that the build script compiled for `cargo install`. It is empty in other builds.
static EMBEDDED_OBJECT: &[u8] = aya::include_bytes_aligned!(concat!(env!("OUT_DIR"), "/dwcp-ebpf.o"));
const PACKAGED_OBJECT: &str = "/usr/libexec/dwcp/dwcp-ebpf.o";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_are_sums_over_cores() {
        let mut core = CoreCounters { odd: 2, fragments: 1, ..CoreCounters::default() };
        core.traffic[Direction::Egress as usize][Class::Bulk as usize] = Counter { packets: 3, bytes: 4000 };
        let snapshot = Snapshot { cores: vec![core, core] };
        assert_eq!(snapshot.total(Direction::Egress, Class::Bulk), Counter { packets: 6, bytes: 8000 });
        assert_eq!(snapshot.total(Direction::Ingress, Class::Bulk), Counter::default());
        assert_eq!((snapshot.odd(), snapshot.fragments()), (4, 2));
    }

    #[test]
    fn reasons_are_one_line() {
        let reason = Unavailable::Refused { object: "x".into(), detail: "y".into(), verifier: "a\nb".into() };
        assert_eq!(reason.to_string().lines().count(), 1);
    }
}
