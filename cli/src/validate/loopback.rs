//! The loopback test, in which the node pings itself and sends itself a file through its own peer port.
//!
//! For the duration of the test, the node lists its own certificate as a peer, unless it already does, and exports one
//! private directory to that peer. Only the holder of the node's key can use either entry, so no other party gains
//! access, even if a killed run leaves the entries behind. The next run removes them.
use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use dwcp_api::client::{Client, ClientError};
use dwcp_api::{
    Direction, PathText, Priority, Transfer, TransferOptions, TransferRequest, TransferState, paths,
};
use nix::fcntl::OFlag;
use serde_json::{Value, json};

use super::probes;
use super::system::System;
use crate::checks::finding::{Finding, Known, Outcome, SUDO, fail, skip};
use crate::{configuration, units};

/// The name of the temporary peer and export.
pub(super) const NAME: &str = "dwcp-validate";

/// The results of the test.
pub(super) struct Loopback {
    pub(super) echo: Outcome,
    /// The transfer, if its copy equals the source.
    pub(super) transfer: Known<Transfer>,
}

impl Loopback {
    /// Pings the node and transfers a file of `bytes`.
    pub(super) async fn run(system: &System, client: &Client, bytes: usize) -> Known<Self> {
        let session = Session::open(system, client).await?;
        let results = async {
            session.add_peer().await?;
            Ok(Self { echo: ping(client, &session.peer_name).await, transfer: session.transfer(bytes).await })
        };
        let results = results.await;
        session.clear().await?;
        results
    }

    /// Only pings the node.
    pub(super) async fn echo(system: &System, client: &Client) -> Outcome {
        let session = Session::open(system, client).await?;
        let echo = match session.add_peer().await {
            Ok(()) => ping(client, &session.peer_name).await,
            Err(finding) => Err(finding),
        };
        session.clear().await?;
        echo
    }
}

/// Cleans up after an interrupted test, if that takes little time. Otherwise the next test does.
pub(super) async fn remove_leftovers(system: &System, client: &Client) {
    drop(tokio::time::timeout(CLEANUP_TIMEOUT, Session::open(system, client)).await);
}

/// Pings a peer over an authenticated connection.
pub(super) async fn ping(client: &Client, peer: &str) -> Outcome {
    let (shown, fix) = match peer {
        NAME => ("this node's own peer port", "dwcp doctor".to_owned()),
        _ => (peer, format!("dwcp ping {}", crate::output::quoted(peer))),
    };
    let response = client.ping(peer).await?;
    match response.rtt_ns {
        Some(rtt_ns) => Ok(format!("{shown} answers in {:.1} ms", rtt_ns as f64 / 1e6)),
        None => Err(fail(format!("{shown} does not answer: {}", response.error.unwrap_or_default()), fix)),
    }
}

/// Log lines that are compressible, and different for each seed.
pub(super) fn sample(seed: u64, bytes: usize) -> Vec<u8> {
    let (mut text, mut state) = (Vec::with_capacity(bytes), seed);
    while text.len() < bytes {
        // Knuth's MMIX linear congruential generator.
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let (request, took_ms) = (state >> 32, (state >> 20) % 1000);
        let line = format!("level=info message=\"request served\" request={request:08x} took_ms={took_ms}\n");
        text.extend_from_slice(line.as_bytes());
    }
    text.truncate(bytes);
    text
}

/// Exclusive use of the test's directory and configuration entries.
struct Session<'a> {
    client: &'a Client,
    /// The directory's path as the node sees it.
    path: PathBuf,
    /// The open and locked directory.
    directory: File,
    /// The name under which the node is its own peer.
    peer_name: String,
    /// The entry to add, or `None` if the operator's entry is used.
    new_peer: Option<Value>,
}

impl<'a> Session<'a> {
    /// Waits for a concurrent test to end, and removes the leftovers of an earlier one.
    async fn open(system: &System, client: &'a Client) -> Known<Self> {
        let unknown = |what: &str| skip(format!("the node does not report its {what}"), "dwcp doctor");
        let runtime = client.installation().await?.runtime_directory;
        let path = runtime.ok_or_else(|| unknown("runtime directory"))?.as_path().join("validate");
        let directory = lock(&system.host.locate(&path)).await.map_err(|error| unusable(&path, &error))?;
        // Control reads the files again at every change, which would also apply the operator's pending edits.
        let installation = client.installation().await?;
        if installation.disk_hash != Some(installation.active_hash) {
            let reason =
                "the loopback test did not run, because the configuration on disk is not the active one";
            return Err(skip(reason, "dwcp config reload"));
        }
        let identity = client.status().await?.fingerprint.ok_or_else(|| unknown("identity"))?;
        let document = client.config().await?;
        let config = configuration::values_of(&document).ok_or_else(|| unknown("configuration"))?;
        let entry = |list: &str| document.config[list].as_array()?.iter().find(|entry| entry["name"] == NAME);
        if entry("peers").is_some_and(|peer| peer["identity"] != *identity)
            || entry("exports").is_some_and(|export| export["path"] != *path.to_string_lossy())
        {
            return Err(skip(format!("another peer or export has the name {NAME}"), "rename that entry"));
        }
        // Nodes that share one list of peers also list themselves, and an identity can have only one entry.
        let listed =
            config.peers.iter().find(|peer| peer.name != NAME && peer.identity.to_string() == identity);
        if let Some(peer) = listed.filter(|peer| peer.address.is_empty()) {
            let reason = format!(
                "the node cannot dial itself, because it is its own peer {} without an address",
                peer.name
            );
            return Err(skip(reason, "give that peer an address, or remove it on this node"));
        }
        let peer_name = listed.map_or(NAME, |peer| &peer.name).to_owned();
        let address = probes::local(config.peer_listen).to_string();
        let new_peer = listed.is_none().then(|| json!({"address": address, "identity": identity}));
        let session = Self { client, path, directory, peer_name, new_peer };
        session.clear().await?;
        Ok(session)
    }

    async fn add_peer(&self) -> Known<()> {
        let Some(entry) = &self.new_peer else { return Ok(()) };
        self.add(paths::PEER_PATTERN, entry).await
    }

    /// Adds an entry, and waits until the dataplane has applied it.
    async fn add(&self, pattern: &str, entry: &Value) -> Known<()> {
        let generation =
            async || Ok::<_, ClientError>(self.client.stats().await?.node.remove("plan_generation"));
        let (before, deadline) = (generation().await?, Instant::now() + APPLY_TIMEOUT);
        self.client.set_entry(pattern, NAME, Some(entry)).await?;
        while generation().await? == before {
            if Instant::now() >= deadline {
                return Err(fail("the dataplane did not apply a configuration change", "dwcp doctor"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn transfer(&self, bytes: usize) -> Known<Transfer> {
        let seed = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64;
        let data = sample(seed, bytes);
        self.write(SOURCE, &data).map_err(|error| unusable(&self.path, &error))?;
        // The empty hook states that the test must not run the hook of an enclosing export.
        let export = json!({"path": self.path.to_string_lossy(), "access": "write", "peers": [self.peer_name], "hook": ""});
        self.add(paths::EXPORT_PATTERN, &export).await?;
        let transfer = self.send().await?;
        let fix = format!("dwcp transfers show {}", transfer.id);
        if transfer.state != TransferState::Done {
            let failure = transfer.failures.first().map(|failure| failure.error.clone());
            let reason = transfer.error.or(failure).unwrap_or_else(|| "it did not end in time".to_owned());
            return Err(fail(format!("the loopback transfer is {}: {reason}", transfer.state.name()), fix));
        }
        match self.read(COPY, bytes + 1) {
            Ok(copy) if copy == data => Ok(transfer),
            Ok(_) => Err(fail(
                format!("the copy of {} differs from its source", units::bytes(bytes as u64)),
                "do not use this node; check its memory, and report the defect with `dwcp report`",
            )),
            Err(error) => {
                Err(fail(format!("the transfer is done, but its copy is unreadable: {error}"), fix))
            }
        }
    }

    /// Submits the transfer, and returns it when it has ended or its time is up.
    async fn send(&self) -> Known<Transfer> {
        let text = |bytes: &[u8]| PathText::new(bytes).map_err(|error| unusable(&self.path, &error));
        let request = TransferRequest {
            direction: Direction::Send,
            peer: self.peer_name.clone(),
            sources: vec![text(self.path.join(SOURCE).as_os_str().as_bytes())?],
            destination: text(format!("{NAME}/{COPY}").as_bytes())?,
            options: TransferOptions { streams: 1, priority: Priority::High, ..TransferOptions::default() },
        };
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        let mut transfer = self.client.create_transfer(&request).await?;
        while !transfer.state.is_final() && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
            transfer = self.client.transfer(transfer.id).await?;
        }
        Ok(transfer)
    }

    /// Cancels the test's unfinished transfers, and removes its entries and files.
    async fn clear(&self) -> Known<()> {
        let fix = format!("dwcp exports remove {NAME}; dwcp peers remove {NAME}");
        self.remove_entries()
            .await
            .map_err(|error| fail(format!("cannot end the loopback test: {error}"), fix))?;
        let files = self.inside("").read_dir().map_err(|error| unusable(&self.path, &error))?;
        // The dataplane may be deleting a partial file at the same time.
        files.flatten().for_each(|file| drop(std::fs::remove_file(file.path())));
        Ok(())
    }

    async fn remove_entries(&self) -> Result<(), ClientError> {
        let config = self.client.config().await?.config;
        let has =
            |list: &str| config[list].as_array().into_iter().flatten().any(|entry| entry["name"] == NAME);
        if has("exports") {
            // The list needs the database, and the entries must be removed even if that is down. Without its export, a
            // transfer that was not cancelled fails.
            drop(self.cancel_transfers().await);
            self.client.set_entry(paths::EXPORT_PATTERN, NAME, None).await?;
        }
        if has("peers") {
            self.client.set_entry(paths::PEER_PATTERN, NAME, None).await?;
        }
        Ok(())
    }

    /// Cancels only the test's own transfers, because the operator's entry for this node may have others.
    async fn cancel_transfers(&self) -> Result<(), ClientError> {
        let query = dwcp_api::TransferQuery { peer: Some(self.peer_name.clone()), ..Default::default() };
        for transfer in self.client.transfers(&query).await?.transfers {
            if !transfer.state.is_final() && transfer.destination.as_path().starts_with(NAME) {
                // The request fails if the transfer has just ended.
                drop(self.client.cancel_transfer(transfer.id).await);
            }
        }
        Ok(())
    }

    /// A path relative to the open directory. The node's user could replace the directory's own path with a link.
    fn inside(&self, name: &str) -> PathBuf {
        format!("/proc/self/fd/{}/{name}", self.directory.as_raw_fd()).into()
    }

    fn write(&self, name: &str, data: &[u8]) -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(self.inside(name))?;
        give(&file, &self.directory.metadata()?)?;
        file.write_all(data)
    }

    fn read(&self, name: &str, bytes_max: usize) -> io::Result<Vec<u8>> {
        let flags = (OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits();
        let file = OpenOptions::new().read(true).custom_flags(flags).open(self.inside(name))?;
        let mut data = Vec::new();
        file.take(bytes_max as u64).read_to_end(&mut data)?;
        Ok(data)
    }
}

/// Creates the directory for the owner of the node's socket if it is missing, opens it, and locks it.
async fn lock(path: &Path) -> io::Result<File> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    let flags = (OFlag::O_NOFOLLOW | OFlag::O_DIRECTORY).bits();
    let directory = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    give(&directory, &path.with_file_name("dataplane.sock").symlink_metadata()?)?;
    let deadline = Instant::now() + TRANSFER_TIMEOUT;
    loop {
        match directory.try_lock() {
            Ok(()) => return Ok(directory),
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            Err(TryLockError::WouldBlock) => return Err(io::Error::other("another validation is using it")),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
}

/// Gives a file to the owner of `model`. Nothing is changed if the owner is the same, because control's sandbox forbids
/// the system call.
fn give(file: &File, model: &std::fs::Metadata) -> io::Result<()> {
    if file.metadata()?.uid() == model.uid() {
        return Ok(());
    }
    fchown(file, Some(model.uid()), Some(model.gid()))
}

fn unusable(path: &Path, error: &dyn std::error::Error) -> Finding {
    skip(format!("the loopback test cannot use {}: {error}", path.display()), SUDO)
}

const SOURCE: &str = "source";
const COPY: &str = "copy";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const APPLY_TIMEOUT: Duration = Duration::from_secs(20);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);
