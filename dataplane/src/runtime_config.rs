//! The runtime configuration from control, and the access checks based on it. It is built from the messages on the
//! setup socket and replaced as a whole.
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::bpf::Class;
use dwcp_abi::ipc::{ALL_PEERS, Access, Fairness, LogLevel, PathClassification, Transport, strings};
use dwcp_abi::wire::ErrorCode;
use dwcp_compression::selector::{Forest, ModelRole};
use dwcp_engine::paths::Uplink;
use dwcp_engine::{PathConfig, PathMode};
use dwcp_outcome::{Cause, CauseKind};
use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;

use crate::connector::Routing;
use crate::identity::Fingerprint;
use crate::network::peer::PeerName;
use crate::pacing::PathLimits;
use crate::sync_node::{LocalSources, Temporary};
use dwcp_fstree::{Base, ExportDirectory, OwnFiles, OwnPaths, Root, Source, open_inside, refusal};

/// An error code with a human-readable message.
pub type Refusal = Cause;

/// Peers, exports and settings.
#[derive(Debug, Clone)]
pub struct RuntimeConfig {
    /// Increases with each configuration.
    pub generation: u64,
    /// Settings.
    pub transport: Transport,
    /// Peers that may connect or be connected to.
    pub peers: Vec<Peer>,
    /// The routes to members.
    pub routing: Routing,
    /// This node's uplinks.
    pub uplinks: Vec<Uplink>,
    /// Directories that peers may use.
    pub exports: Vec<Export>,
    /// The files that neither a peer, an order nor a restricted job may touch.
    pub own_paths: Arc<OwnPaths>,
    /// Tunnel listeners.
    pub tunnels: Vec<Tunnel>,
    /// Targets that peers' tunnels may reach from this node.
    pub tunnel_allow: Vec<TunnelAllow>,
    /// The eBPF policy.
    pub kernel: crate::bpf::Policy,
    /// The RDMA settings.
    pub rdma: crate::network::rdma::RdmaConfig,
    /// Whether peers may start jobs on this node.
    pub open: bool,
    /// The compression selector's model.
    pub selector: SelectorModel,
    /// Set on a temporary node.
    pub temporary: Option<Arc<Temporary>>,
}

/// The compression selector's model and its role.
#[derive(Debug, Clone, Default)]
pub struct SelectorModel {
    /// The model's ID, for reports to control.
    pub id: [u8; 12],
    /// The part that it plays.
    pub role: ModelRole,
    /// The share of the jobs for which an acting model decides.
    pub percent: u8,
    /// The trees; `None` if there are none or they are invalid.
    pub forest: Option<Arc<Forest>>,
}

/// A listener whose connections are forwarded to a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tunnel {
    /// `address:port`, or on a temporary node the absolute path of a Unix socket.
    pub listen: String,
    /// The peer.
    pub peer: PeerName,
    /// `host:port` or such a path, as seen from the peer.
    pub target: String,
}

/// A rule that allows a peer's tunnels to reach some targets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TunnelAllow {
    /// Name of the peer; empty means all configured peers.
    pub peer: Vec<u8>,
    /// The host, exactly as tunnels must specify it; empty means any host.
    pub host: String,
    /// The ports.
    pub ports: std::ops::RangeInclusive<u16>,
}

/// A peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Name.
    pub name: PeerName,
    /// Its certificate's fingerprint.
    pub fingerprint: Fingerprint,
    /// `host:port`; empty if only the peer dials.
    pub address: String,
    /// Its other addresses.
    pub further_addresses: Vec<String>,
    /// Rate limit for all lanes to the peer together; 0 means unlimited.
    pub pacing_bytes_per_s: u64,
    /// Keep a lane open at all times, because the peer may have no address for this node.
    pub stay_connected: bool,
    /// False for a node that is only a cluster member, and for a peer with `named_only`. Rules for all peers do not apply to it.
    pub is_configured: bool,
}

/// A directory that peers may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Export {
    /// Name.
    pub name: Vec<u8>,
    /// Absolute path.
    pub path: Vec<u8>,
    /// What peers may do.
    pub access: Access,
    /// Peers allowed to access it. An empty list, or [`ALL_PEERS`] in it, means all configured peers.
    pub peers: Vec<Vec<u8>>,
    /// Whether peers may also set owners and set-user-ID bits, and create devices.
    pub privileged: bool,
    /// Whether control runs a hook after each complete upload.
    pub has_hook: bool,
    /// If set, peers may only add snapshots, and none is removed before it has this age.
    pub append_only: Option<Duration>,
}

/// What an export allows and demands of a job that writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WriteTerms {
    /// As [`Export::privileged`].
    pub is_privileged: bool,
    /// As [`Export::append_only`].
    pub append_only: Option<Duration>,
}

impl Default for RuntimeConfig {
    fn default() -> Self {
        let transport = Transport {
            links: PathClassification::Hybrid,
            min_streams: 16,
            initial_streams: 32,
            max_streams: 256,
            tcp_streams: 0,
            scaling_thousandths: 1500,
            encrypt: true,
            congestion: 0,
            send_buffer_size: 0,
            recv_buffer_size: 0,
            pacing_bytes_per_s: 0,
            connect_timeout_ms: 30_000,
            read_timeout_ms: 60_000,
            write_timeout_ms: 60_000,
            codec: 0,
            codec_level: 0,
            codec_adaptive: true,
            codec_ratio_min_thousandths: 1100,
            deltas: false,
            delta_portfolio: true,
            baseline_store_bytes: 0,
            baseline_chain_max: 10,
            baseline_interval_s: 300,
            dictionary_interval_s: 0,
            storage_concurrency: 64,
            fairness: Fairness::Fair,
            log_level: LogLevel::Info,
        };
        Self {
            generation: 0,
            transport,
            peers: Vec::new(),
            routing: Routing::default(),
            uplinks: Vec::new(),
            exports: Vec::new(),
            own_paths: Arc::default(),
            tunnels: Vec::new(),
            tunnel_allow: Vec::new(),
            kernel: crate::bpf::Policy::default(),
            rdma: crate::network::rdma::RdmaConfig::disabled(crate::network::rdma::DISABLED),
            open: true,
            selector: SelectorModel::default(),
            temporary: None,
        }
    }
}

impl Peer {
    /// All its addresses.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        [&self.address].into_iter().chain(&self.further_addresses).map(String::as_str)
    }
}

impl Export {
    /// Converts an IPC message.
    ///
    /// # Errors
    /// Fails if its list of peers is malformed.
    pub fn from_message(message: &dwcp_abi::ipc::Export<'_>) -> Result<Self, dwcp_abi::codec::CodecError> {
        let peers = strings(message.peers).map(|peer| peer.map(<[u8]>::to_vec)).collect::<Result<_, _>>()?;
        let (name, path) = (message.name.to_vec(), message.path.to_vec());
        Ok(Self {
            name,
            path,
            access: message.access,
            peers,
            privileged: message.privileged,
            has_hook: message.has_hook,
            append_only: (message.append_only_s > 0).then(|| Duration::from_secs(message.append_only_s)),
        })
    }

    fn write_terms(&self) -> WriteTerms {
        WriteTerms { is_privileged: self.privileged, append_only: self.append_only }
    }

    fn admits(&self, peer: &Peer, wanted: Access) -> bool {
        let lists = |name: &[u8]| self.peers.iter().any(|listed| listed == name);
        let named = lists(&peer.name.0) || peer.is_configured && (self.peers.is_empty() || lists(ALL_PEERS));
        named && (self.access == wanted || self.access == Access::ReadWrite)
    }

    /// The part of `path` under this export. `path` is either `/absolute/path` or `name/relative/path`.
    fn below<'a>(&self, path: &'a [u8]) -> Option<&'a [u8]> {
        let prefix = if path.starts_with(b"/") { trim_slashes(&self.path) } else { &self.name };
        let rest = path.strip_prefix(prefix)?;
        match rest.first() {
            None => Some(rest),
            Some(b'/') => Some(&rest[1..]),
            // `/srv/database` is not below `/srv/data`.
            Some(_) if prefix.is_empty() => Some(rest),
            Some(_) => None,
        }
    }
}

impl RuntimeConfig {
    /// Replaces the exports with a temporary node's named paths. A named path itself is opened like a path of the local
    /// operator, so it may be a file or a symlink, or not exist. Paths below it are confined as in any export.
    pub fn make_temporary(&mut self, temporary: &Arc<Temporary>) {
        let written = temporary.write.iter().map(|path| (path, Access::ReadWrite));
        let named = written.chain(temporary.read.iter().map(|path| (path, Access::Read)));
        let export = |(path, access): (&Vec<u8>, Access)| {
            let path = path.strip_suffix(b"/.").filter(|rest| !rest.is_empty()).unwrap_or(path);
            Export {
                name: path.to_vec(),
                path: path.to_vec(),
                access,
                peers: Vec::new(),
                privileged: true,
                has_hook: false,
                append_only: None,
            }
        };
        self.exports = match &temporary.confinement {
            // The empty name covers every relative path; see `covering`.
            Some(confinement) => vec![Export {
                name: Vec::new(),
                path: confinement.directory.clone(),
                access: if confinement.is_writable { Access::ReadWrite } else { Access::Read },
                peers: Vec::new(),
                privileged: confinement.is_privileged,
                has_hook: false,
                append_only: confinement.append_only,
            }],
            None => named.map(export).collect(),
        };
        if let Some(confinement) = &temporary.confinement {
            self.own_paths = Arc::clone(&confinement.own_paths);
        }
        if let Some(peer) = self.peers.first() {
            let tunnel = |path: &String| Tunnel {
                listen: path.clone(),
                peer: peer.name.clone(),
                target: path.clone(),
            };
            self.tunnels = temporary.forwarded_sockets.iter().map(tunnel).collect();
        }
        self.temporary = Some(Arc::clone(temporary));
    }

    /// The files that the sender of a local copy lends to its receiver; `None` on any other node.
    pub(crate) fn local_sources(&self) -> Option<&LocalSources> {
        self.temporary.as_ref()?.local_sources.as_deref()
    }

    /// The peer with this name.
    #[must_use]
    pub fn peer(&self, name: &PeerName) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.name == *name)
    }

    /// Whether this node can open lanes to a peer, at its address or on another route.
    #[must_use]
    pub fn can_dial(&self, peer: &Peer) -> bool {
        !peer.address.is_empty() || self.routing.dials_out(&peer.fingerprint)
    }

    /// Whether a lane to the peer is kept open at all times.
    #[must_use]
    pub fn stays_connected(&self, name: &PeerName) -> bool {
        self.peer(name).is_some_and(|peer| peer.stay_connected)
    }

    /// The lane and rate limits for a peer, without those of a path's uplinks.
    #[must_use]
    pub fn path_limits(&self, name: &PeerName) -> PathLimits {
        let some = |rate: u64| Some(rate).filter(|&rate| rate > 0);
        let transport = &self.transport;
        let (lanes_min, lanes_max) = match transport.tcp_streams.min(transport.max_streams) {
            0 => (transport.min_streams, transport.max_streams),
            fixed => (fixed, fixed),
        };
        PathLimits {
            config: PathConfig {
                mode: match transport.links {
                    PathClassification::Hybrid => None,
                    PathClassification::Datacenter => Some(PathMode::Datacenter),
                    PathClassification::Internet => Some(PathMode::Internet),
                },
                lanes_min,
                lanes_max,
                scaling_thousandths: transport.scaling_thousandths,
            },
            total: some(transport.pacing_bytes_per_s),
            peer: self.peer(name).and_then(|peer| some(peer.pacing_bytes_per_s)),
            uplink: None,
            peer_uplink: None,
            lane: some(self.kernel.classes[Class::Bulk as usize].flow_bytes_per_s),
        }
    }

    /// Checks whether peers may start jobs.
    ///
    /// # Errors
    /// The refusal to send to the peer.
    pub fn admit_job(&self) -> Result<(), Refusal> {
        if self.open {
            return Ok(());
        }
        Err(Refusal::new(
            ErrorCode::Draining,
            "the peer is draining or disabled: it accepts no new transfers",
        ))
    }

    /// Resolves the destination of a peer's new job in an export that it may write to. Also returns whether the export
    /// is privileged.
    ///
    /// # Errors
    /// The refusal to send to the peer.
    pub fn destination(&self, peer: &PeerName, path: &[u8]) -> Result<(Root, bool), Refusal> {
        let (root, terms) = self.snapshot_destination(peer, path)?;
        if terms.append_only.is_some() {
            return Err(Refusal::new(CauseKind::ExportDenied, APPEND_ONLY).with_path(path));
        }
        Ok((root, terms.is_privileged))
    }

    /// As [`Self::destination`], for a job that adds a snapshot. Only such a job may write to an append-only export.
    ///
    /// # Errors
    /// The refusal to send to the peer.
    pub fn snapshot_destination(&self, peer: &PeerName, path: &[u8]) -> Result<(Root, WriteTerms), Refusal> {
        self.admit_job()?;
        if self.temporary.as_ref().is_some_and(|temporary| temporary.names_for_writing(path)) {
            let terms = WriteTerms { is_privileged: true, append_only: None };
            return Ok((Root::Local { destination: path.to_vec() }, terms));
        }
        let (export, directory, below) = self.resolve(peer, path, Access::Write)?;
        let directory = directory.without(OwnFiles::for_writing(&self.own_paths));
        Ok((Root::Export { directory, destination: below.to_vec() }, export.write_terms()))
    }

    /// Resolves a peer's source in an export that it may read.
    ///
    /// # Errors
    /// The refusal to send to the peer.
    pub fn source(&self, peer: &PeerName, path: &[u8]) -> Result<Source, Refusal> {
        self.source_without(OwnFiles::for_reading(&self.own_paths), peer, path)
    }

    /// As [`RuntimeConfig::source`], for a job whose sources share `own_files`.
    pub(crate) fn source_without(
        &self,
        own_files: OwnFiles,
        peer: &PeerName,
        path: &[u8],
    ) -> Result<Source, Refusal> {
        if self.temporary.as_ref().is_some_and(|temporary| temporary.names(path)) {
            return Ok(Source { base: Base::Local, path: path.to_vec() });
        }
        let (export, directory, below) = self.resolve(peer, path, Access::Read)?;
        let base = if export.privileged { Base::PrivilegedExport } else { Base::Export };
        Ok(Source { base: base(Arc::new(directory.without(own_files))), path: below.to_vec() })
    }

    /// Checks a peer's access to all `paths`. For each, returns its export's directory and the terms on which the
    /// job writes there.
    ///
    /// # Errors
    /// The refusal to send to the peer.
    pub fn directories(
        &self,
        peer: &PeerName,
        paths: &[Vec<u8>],
        access: Access,
    ) -> Result<Vec<(Vec<u8>, WriteTerms)>, Refusal> {
        let of = |path| {
            let export = self.covering(peer, path, access)?.0;
            Ok((
                export.path.clone(),
                if access == Access::Write { export.write_terms() } else { WriteTerms::default() },
            ))
        };
        paths.iter().map(|path| of(path)).collect()
    }

    /// The names of the exports that a peer may use, each with its access as the owner's read and write bits.
    #[must_use]
    pub fn exports_of(&self, peer: &PeerName) -> Vec<(Vec<u8>, u32)> {
        let Some(peer) = self.peer(peer) else { return Vec::new() };
        let bit = |export: &Export, access, bit| if export.admits(peer, access) { bit } else { 0 };
        let mode = |export| bit(export, Access::Read, 0o400) | bit(export, Access::Write, 0o200);
        let exports = self.exports.iter().map(|export| (export.name.clone(), mode(export)));
        exports.filter(|(_, mode)| *mode != 0).collect()
    }

    /// The name of the most specific export that covers a peer's path, whether or not the peer may use it.
    #[must_use]
    pub fn export_name(&self, path: &[u8]) -> Option<&[u8]> {
        let covering = self.exports.iter().filter_map(|export| Some((export, export.below(path)?)));
        covering.min_by_key(|(_, below)| below.len()).map(|(export, _)| &export.name[..])
    }

    /// The name of the export that admits a peer to a path, or else [`Self::export_name`]. The two can differ if several
    /// exports have one directory, and only the hook of the first is due.
    #[must_use]
    pub fn admitting_export_name(&self, peer: &PeerName, path: &[u8], access: Access) -> Option<&[u8]> {
        match self.covering(peer, path, access) {
            Ok((export, _)) => Some(&export.name),
            Err(_) => self.export_name(path),
        }
    }

    /// Whether the export with this name has a hook.
    #[must_use]
    pub fn has_hook(&self, name: &[u8]) -> bool {
        self.exports.iter().any(|export| export.has_hook && export.name == name)
    }

    /// Whether a peer's tunnels may connect to `host` (without brackets) and `port`.
    #[must_use]
    pub fn allows_tunnel(&self, peer: &PeerName, host: &str, port: u16) -> bool {
        let is_configured = self.peer(peer).is_some_and(|peer| peer.is_configured);
        self.tunnel_allow.iter().any(|allow| {
            (allow.peer.is_empty() && is_configured || allow.peer[..] == peer.0[..])
                && (allow.host.is_empty() || allow.host.eq_ignore_ascii_case(host))
                && allow.ports.contains(&port)
        })
    }

    fn resolve<'a>(
        &self,
        peer: &PeerName,
        path: &'a [u8],
        access: Access,
    ) -> Result<(&Export, ExportDirectory, &'a [u8]), Refusal> {
        let (export, below) = self.covering(peer, path, access)?;
        Ok((export, self.open_export(&export.path, path)?, below))
    }

    /// Opens the directory of an export or a pool. An error names `path`.
    ///
    /// # Errors
    /// The refusal to send to the peer.
    pub fn open_export(&self, export: &[u8], path: &[u8]) -> Result<ExportDirectory, Refusal> {
        let (outer, inside) = self.outermost(export);
        let directory = Path::new(std::ffi::OsStr::new(
            <std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(outer),
        ));
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let directory = open(directory, flags, Mode::empty()).map_err(|errno| {
            let refused = refusal(errno, "open the export's directory at the peer", path);
            // The directory of an export on a disk is missing while that disk is.
            if errno == nix::errno::Errno::ENOENT {
                refused.suffixed("; its disk may not be mounted")
            } else {
                refused
            }
        })?;
        let directory = open_inside(directory, inside).map_err(|errno| {
            let action = "open the nested export's directory at the peer without following symlinks";
            refusal(errno, action, path)
        })?;
        Ok(ExportDirectory::new(directory, export))
    }

    /// Splits an export's path into a trusted prefix and the rest. If it is nested in a writable export, a peer may
    /// have replaced part of the rest with a symlink that leads out of all exports.
    fn outermost<'a>(&'a self, export: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        let written = self.exports.iter().filter(|outer| outer.access != Access::Read);
        let enclosing = written.filter_map(|outer| Some((&outer.path[..], outer.below(export)?)));
        enclosing.max_by_key(|(_, inside)| inside.len()).unwrap_or((export, b""))
    }

    /// Finds the export that covers a path and checks the peer's access. Also returns the path relative to the export.
    fn covering<'a>(
        &self,
        peer: &PeerName,
        path: &'a [u8],
        access: Access,
    ) -> Result<(&Export, &'a [u8]), Refusal> {
        let requested = path;
        // A confined peer's absolute paths start at its only export.
        let is_confined = self.temporary.as_ref().is_some_and(|temporary| temporary.confinement.is_some());
        let path = &path[path.iter().take_while(|byte| is_confined && **byte == b'/').count()..];
        let covering = self.exports.iter().filter_map(|export| Some((export, export.below(path)?)));
        let known = self.peer(peer);
        let admits = |export: &Export| known.is_some_and(|peer| export.admits(peer, access));
        // The most specific export decides. If several have the same directory, the peer may use any that admits it.
        let Some((export, below)) = covering.min_by_key(|(export, below)| (below.len(), !admits(export)))
        else {
            let text = "no export covers it; create one with `dwcp exports add` on the peer, or specify one as NAME/path";
            return Err(Refusal::new(CauseKind::NoExport, text).with_path(requested));
        };
        if !admits(export) {
            let is_member = known
                .is_some_and(|peer| !peer.is_configured && self.routing.roles(&peer.fingerprint).is_some());
            let flag = if is_member { "--members" } else { "--peer" };
            let verb = if access == Access::Read { "read" } else { "write" };
            let (name, peer) = (String::from_utf8_lossy(&export.name), String::from_utf8_lossy(&peer.0));
            let text = format!(
                "{peer} may not {verb} the export {name}: see `--access` and `{flag}` of `dwcp exports add` \
                 there"
            );
            return Err(Refusal::new(CauseKind::ExportDenied, text).with_path(requested));
        }
        Ok((export, below))
    }
}

fn trim_slashes(path: &[u8]) -> &[u8] {
    let end = path.iter().rposition(|&byte| byte != b'/').map_or(0, |last| last + 1);
    &path[..end]
}

const APPEND_ONLY: &str = "the export is append-only, so it accepts nothing but new snapshots; send them with --retain, as in --retain daily=30";

#[cfg(test)]
mod tests {
    use super::*;

    fn config(exports: &[(&str, &str, Access, &[&str])]) -> RuntimeConfig {
        let exports = exports.iter().map(|(name, path, access, peers)| Export {
            name: name.as_bytes().to_vec(),
            path: path.as_bytes().to_vec(),
            access: *access,
            peers: peers.iter().map(|peer| peer.as_bytes().to_vec()).collect(),
            privileged: false,
            has_hook: false,
            append_only: None,
        });
        let peers = ["a", "b", "c", "root", "member"].map(|name| Peer {
            name: peer(name),
            fingerprint: Fingerprint([0; 32]),
            address: String::new(),
            pacing_bytes_per_s: 0,
            further_addresses: Vec::new(),
            stay_connected: false,
            is_configured: name != "member",
        });
        RuntimeConfig { peers: peers.into(), exports: exports.collect(), ..RuntimeConfig::default() }
    }

    fn peer(name: &str) -> PeerName {
        PeerName(Arc::from(name.as_bytes()))
    }

    #[test]
    fn paths_match_by_name_or_by_prefix_at_a_component_boundary() {
        let config = config(&[("tmp", "/tmp/", Access::ReadWrite, &[])]);
        let below =
            |path: &'static [u8]| config.resolve(&peer("b"), path, Access::Write).map(|(_, _, below)| below);
        assert_eq!(below(b"/tmp/x/y").unwrap(), b"x/y");
        assert_eq!(below(b"/tmp").unwrap(), b"");
        assert_eq!(below(b"tmp/x").unwrap(), b"x");
        assert_eq!(below(b"tmp").unwrap(), b"");
        assert_eq!(below(b"/tmpfoo/x").unwrap_err().code(), ErrorCode::Forbidden);
        assert_eq!(below(b"other/x").unwrap_err().code(), ErrorCode::Forbidden);
        assert_eq!(below(b"/etc/passwd").unwrap_err().code(), ErrorCode::Forbidden);
    }

    #[test]
    fn a_temporary_node_serves_only_its_named_paths() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| format!("{}/{name}", root.path().display()).into_bytes();
        std::fs::create_dir(root.path().join("out")).unwrap();
        std::fs::write(root.path().join("secret"), "").unwrap();
        std::os::unix::fs::symlink("..", root.path().join("out/up")).unwrap();
        let mut config = config(&[("all", "/", Access::ReadWrite, &[])]);
        let (read, write) = (vec![at("out/"), at("file")], vec![at("new/dir")]);
        config.make_temporary(&Arc::new(Temporary { read, write, ..Temporary::default() }));
        let reads = |name| config.source(&peer("b"), &at(name)).is_ok();
        let writes = |name| config.destination(&peer("b"), &at(name)).is_ok();
        assert!(["out", "out/.", "out/x", "file", "new/dir"].into_iter().all(reads));
        assert!(!["", "secret", "file2", "new"].into_iter().any(reads));
        assert!(["new/dir", "new/dir/"].into_iter().all(writes));
        assert!(!["out", "out/x", "file", "new", "new/other"].into_iter().any(writes));
        for escape in ["out/../secret", "out/up/secret"] {
            assert!(config.source(&peer("b"), &at(escape)).unwrap().open_if_file().is_none(), "{escape}");
        }
    }

    #[test]
    fn an_unusable_export_reports_the_real_error() {
        let config = config(&[
            ("gone", "/proc/gone", Access::Write, &[]),
            ("file", "/proc/version", Access::Write, &[]),
        ]);
        let refused = |path: &[u8]| config.resolve(&peer("b"), path, Access::Write).unwrap_err();
        assert_eq!(refused(b"gone/x").code(), ErrorCode::NotFound);
        let refusal = refused(b"file/x");
        let code = refusal.code();
        let text = refusal.to_string();
        assert!(code == ErrorCode::Io && text.starts_with("file/x: cannot open"), "{text}");
    }

    #[test]
    fn a_peer_cannot_redirect_a_nested_export() {
        let root = tempfile::tempdir().unwrap();
        let outer = root.path().join("in");
        let inner = outer.join("out");
        std::fs::create_dir_all(&inner).unwrap();
        let config = config(&[
            ("in", outer.to_str().unwrap(), Access::Write, &["b"]),
            ("out", inner.to_str().unwrap(), Access::Read, &[]),
        ]);
        let refused = |config: &RuntimeConfig| {
            config.source(&peer("b"), b"out/etc").err().map(|refusal| refusal.code())
        };
        assert_eq!(refused(&config), None);
        // A transfer to the outer export could do this.
        std::fs::remove_dir(&inner).unwrap();
        std::os::unix::fs::symlink("/", &inner).unwrap();
        assert_eq!(refused(&config), Some(ErrorCode::Io));
        let alone = RuntimeConfig { exports: config.exports[1..].to_vec(), ..config };
        assert_eq!(refused(&alone), None, "symlinks outside writable exports are trusted");
    }

    #[test]
    fn a_jobs_paths_resolve_to_export_directories() {
        let config =
            config(&[("in", "/srv/in", Access::Write, &["b"]), ("out", "/srv/out", Access::Read, &[])]);
        let paths = [b"in/x".to_vec(), b"/srv/in/y".to_vec()];
        let directories = |peer, access| config.directories(&peer, &paths, access);
        let ours = (b"/srv/in".to_vec(), WriteTerms::default());
        assert_eq!(directories(peer("b"), Access::Write).unwrap(), [ours.clone(), ours]);
        assert_eq!(directories(peer("b"), Access::Read).unwrap_err().code(), ErrorCode::Forbidden);
        assert_eq!(directories(peer("c"), Access::Write).unwrap_err().code(), ErrorCode::Forbidden);
    }

    #[test]
    fn a_fixed_lane_count_sets_both_minimum_and_maximum() {
        let mut config = RuntimeConfig::default();
        let mut lanes = |tcp_streams, scaling_thousandths| {
            config.transport = Transport { tcp_streams, scaling_thousandths, ..config.transport };
            let config = config.path_limits(&peer("b")).config;
            (config.lanes_min, config.lanes_max, config.scaling_thousandths)
        };
        assert_eq!(lanes(0, 1500), (16, 256, 1500));
        assert_eq!(lanes(8, 2000), (8, 8, 2000));
        assert_eq!(lanes(1000, 1000), (256, 256, 1000), "never more than a session may have");
    }

    #[test]
    fn tunnels_reach_only_allowed_targets() {
        let allow =
            |peer: &str, host: &str, ports| TunnelAllow { peer: peer.into(), host: host.into(), ports };
        let config = RuntimeConfig {
            tunnel_allow: vec![
                allow("a", "127.0.0.1", 5432..=5433),
                allow("", "db", 80..=80),
                allow("root", "", 1..=9),
            ],
            ..config(&[])
        };
        for (name, host, port, expected) in [
            ("a", "127.0.0.1", 5432, true),
            ("a", "127.0.0.1", 5434, false),
            ("b", "127.0.0.1", 5432, false),
            ("b", "DB", 80, true),
            ("member", "db", 80, false),
            ("b", "db.example", 80, false),
            ("root", "anything", 9, true),
            ("root", "anything", 10, false),
        ] {
            assert_eq!(config.allows_tunnel(&peer(name), host, port), expected, "{name} {host}:{port}");
        }
        assert!(
            !RuntimeConfig::default().allows_tunnel(&peer("a"), "127.0.0.1", 22),
            "the default is to deny"
        );
    }

    #[test]
    fn a_member_may_use_only_the_exports_that_list_it() {
        let lists: [(&[&str], _); 4] = [
            (&[], [true, false]),
            (&["*"], [true, false]),
            (&["member"], [false, true]),
            (&["*", "member"], [true, true]),
        ];
        for (listed, expected) in lists {
            let config = config(&[("e", "/tmp", Access::Read, listed)]);
            assert_eq!(
                ["b", "member"].map(|name| config.source(&peer(name), b"e").is_ok()),
                expected,
                "{listed:?}"
            );
        }
    }

    #[test]
    fn the_most_specific_export_decides_for_named_peers_only() {
        let config = config(&[("all", "/", Access::Read, &[]), ("in", "/tmp", Access::Write, &["b"])]);
        assert!(config.resolve(&peer("b"), b"/tmp/x", Access::Write).is_ok());
        assert_eq!(
            config.resolve(&peer("c"), b"/tmp/x", Access::Write).unwrap_err().code(),
            ErrorCode::Forbidden
        );
        assert_eq!(
            config.resolve(&peer("b"), b"/tmp/x", Access::Read).unwrap_err().code(),
            ErrorCode::Forbidden
        );
        assert!(config.resolve(&peer("c"), b"/usr/lib", Access::Read).is_ok());
        assert_eq!(
            config.resolve(&peer("c"), b"/usr/lib", Access::Write).unwrap_err().code(),
            ErrorCode::Forbidden
        );
    }
}
