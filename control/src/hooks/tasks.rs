//! Runs the hooks of the transfers that have arrived, one after the other. An order's part runs its own hook.
//!
//! A hook is due for as long as its [file](super::due) exists, and the file is removed only after the run. Each hook
//! therefore runs at least once, whichever process restarts.
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use dwcp_abi::codec::Encoded as _;
use dwcp_abi::disk::DueHook;
use dwcp_api::{IncomingTransfer, TransferState};
use dwcp_outcome::CauseKind;

use super::due::{self, DueFile};
use super::{Arrivals, Hook};
use crate::incoming::AttemptKey;
use crate::node::Node;
use crate::work::Work;

pub(crate) async fn run(node: Arc<Node>, arrivals: Arc<Arrivals>) {
    let mut runner = Runner { node, unreported: BTreeMap::new(), finished: None };
    let mut _obstacle = None;
    loop {
        let announced = arrivals.announced.load(Ordering::SeqCst);
        let result = runner.run_due().await;
        _obstacle = result.as_ref().err().map(|error| {
            runner.node.work.block(Work::Hook.trouble(CauseKind::Io, format!("hooks cannot run: {error:#}")))
        });
        // A stop does not wait for hooks that cannot run. They stay due.
        arrivals.handled.store(announced, Ordering::SeqCst);
        // A dataplane that dies after it has stored a file announces nothing, so the directory is also polled.
        let has_hooks =
            runner.node.settings().config.exports.iter().any(|it| !it.hook.as_os_str().is_empty());
        let interval = if has_hooks || result.is_err() { POLL_INTERVAL } else { IDLE_POLL_INTERVAL };
        drop(tokio::time::timeout(interval, arrivals.added.notified()).await);
    }
}

struct Runner {
    node: Arc<Node>,
    /// Since when each attempt has had a file, but no stored end.
    unreported: BTreeMap<AttemptKey, Instant>,
    /// A file that has to be removed. Its hook must not run again while that fails.
    finished: Option<PathBuf>,
}

impl Runner {
    /// Runs the hooks that are due now.
    async fn run_due(&mut self) -> anyhow::Result<()> {
        self.remove_finished().await?;
        let state = self.node.files.state_dir.clone();
        let listing = blocking(move || due::create_directory(&state).and_then(|()| due::list(&state)));
        let files = listing.await.context("cannot list them in the state directory")?;
        for file in files {
            self.handle_file(file).await?;
            self.remove_finished().await?;
        }
        Ok(())
    }

    async fn remove_finished(&mut self) -> anyhow::Result<()> {
        if let Some(path) = self.finished.clone() {
            // This needs no flush. After a power failure, the hook at worst runs again.
            let removing = blocking(move || dwcp_sys::fs::remove_if_present(&path));
            removing.await.context("cannot remove the record of one that has run")?;
            self.finished = None;
        }
        Ok(())
    }

    async fn handle_file(&mut self, file: DueFile) -> anyhow::Result<()> {
        let DueFile { mut path, starts } = file;
        let read_path = path.clone();
        let content =
            blocking(move || std::fs::read(read_path)).await.context("cannot read the record of one")?;
        let Ok(record) = DueHook::decode(&content) else {
            self.fail(format!("a hook is skipped, because its record {} is damaged", path.display()));
            self.finished = Some(path);
            return Ok(());
        };
        let Some(transfer) = self.ended_transfer(&record).await? else { return Ok(()) };
        let id = transfer.id;
        match self.hook_of(&transfer) {
            // An invalid configuration may be the only reason why the export has no hook.
            None if self.node.settings().load_error.is_some() => return Ok(()),
            None => {}
            // Otherwise a hook that resets the machine would do so after every start.
            Some(_) if starts >= STARTS_MAX => {
                self.fail(format!(
                    "the hook of transfer {id} is given up, because {starts} restarts have interrupted it"
                ));
            }
            Some(hook) => {
                let _inhibitor = self.node.stop_inhibitors.take(format!("the hook of transfer {id}"));
                path = blocking(move || due::count_start(&path, starts))
                    .await
                    .context("cannot count a start")?;
                // The sender has its result already.
                hook.run_counted(&self.node.work).await;
            }
        }
        self.finished = Some(path);
        Ok(())
    }

    /// The transfer of a record, once its end is stored. The hook needs its ID.
    async fn ended_transfer(&mut self, record: &DueHook<'_>) -> anyhow::Result<Option<IncomingTransfer>> {
        let key = AttemptKey { instance: record.instance, serial: record.serial };
        if let Some(transfer) = self.node.store.ended_incoming(key).await? {
            self.unreported.remove(&key);
            return Ok(Some(transfer));
        }
        // The dataplane's own report has the counts, so it is preferred while it may still come.
        let is_overdue = self.unreported.entry(key).or_insert_with(Instant::now).elapsed() > REPORT_TIMEOUT;
        self.node.change(|state, _| {
            if is_overdue || state.incoming.has_lost_dataplane_of(key) {
                state.incoming.handle_unreported_arrival(record);
            }
        });
        Ok(None)
    }

    /// The hook to run for a transfer that has a file, unless the export has lost its hook since.
    fn hook_of(&self, transfer: &IncomingTransfer) -> Option<Hook> {
        // An attempt also counts as interrupted if its dataplane has died just after it told the sender of the arrival.
        if !matches!(transfer.state, TransferState::Done | TransferState::Interrupted) {
            return None;
        }
        let mesh = self.node.mesh();
        let (first, below) = crate::mesh::covering(&mesh, transfer.paths.first()?.as_bytes())?;
        // Several exports can have this directory, and the hook is that of the one that admitted the transfer.
        let mut twins = mesh.config.exports.iter().filter(|export| export.path == first.path);
        let export = twins.find(|export| transfer.export.as_ref() == Some(&export.name)).unwrap_or(first);
        let hook = Hook::of(export, below, &mesh.config.exports)?;
        Some(hook.with("EVENT", "transfer").with("ID", transfer.id.to_string()).with("PEER", &transfer.peer))
    }

    fn fail(&self, message: String) {
        tracing::error!(component = "hooks", "{message}");
        self.node.work.fail(Work::Hook.trouble(CauseKind::HookFailed, message));
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(60);
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
const STARTS_MAX: u32 = 5;
