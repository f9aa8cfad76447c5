//! Performs the core's outputs, and returns their results to it.
use std::sync::Arc;

use dwcp_api::paths;
use dwcp_cluster::{CallError, ClusterError, LocalMember, OwnerKey, RecordWrite, Records, WriteError};
use dwcp_member::ports::{
    AuditEntry, Completion, FileRequest, HookFailure, HookRun, OutgoingCall, Query, Reply,
};
use dwcp_member::{Input, Output};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use crate::auth::api_keys::AuditRecord;
use crate::fleet::Fleet;
use crate::hooks::Hook;
use crate::node::Node;
use crate::swarm::Swarms;

pub(super) struct Performer {
    fleet: Arc<Fleet>,
    runtime: Handle,
    files: mpsc::UnboundedSender<FileRequest>,
}

impl Performer {
    pub(super) fn start(fleet: Arc<Fleet>) -> Self {
        let (files, requests) = mpsc::unbounded_channel();
        tokio::spawn(serve_files(Arc::clone(&fleet), requests));
        Self { fleet, runtime: Handle::current(), files }
    }

    pub(super) fn perform(&self, output: Output, local: Option<&Arc<LocalMember>>) {
        let _runtime = self.runtime.enter();
        let Fleet { node, swarms, .. } = &*self.fleet;
        match output {
            Output::Write(records, key, reply) => {
                self.spawn(answer(reply, write(local.cloned(), records, key)))
            }
            Output::Call(outgoing, reply) => self.spawn(answer(reply, call(local.cloned(), outgoing))),
            Output::SetParts(parts) => swarms.set_parts(parts),
            Output::SetPartners(key, upstream) => swarms.set_partners(key, upstream),
            Output::Preconnect(peer) => swarms.preconnect(peer),
            Output::Query(query) => {
                let fleet = Arc::clone(&self.fleet);
                self.spawn(async move { ask(&fleet.swarms, *query).await });
            }
            Output::Hook(run, reply) => self.spawn(answer(reply, run_hook(Arc::clone(node), *run))),
            // The queue closes only when control stops.
            Output::File(request) => drop(self.files.send(request)),
            Output::Compute(work) => self.spawn(async { spawn_blocking(work).await.ok() }),
            Output::InhibitStop(work) => node.stop_inhibitors.add(work),
            Output::Audit(entry) => audit(node, entry),
            Output::Failed(trouble) => node.work.fail(trouble.into()),
            Output::PlacementError(error) => node.lock().faults.set_placement_error(error),
        }
    }

    fn spawn(&self, work: impl Future<Output = Option<Completion>> + Send + 'static) {
        let fleet = Arc::clone(&self.fleet);
        self.runtime.spawn(async move {
            if let Some(completion) = work.await {
                fleet.core.give(|| Input::Completed(completion));
            }
        });
    }
}

/// Runs `work` for as long as the core waits for its result.
async fn answer<T: Send + 'static>(mut reply: Reply<T>, work: impl Future<Output = T>) -> Option<Completion> {
    tokio::select! {
        biased;
        () = reply.cancelled() => None,
        result = work => Some(reply.with(result)),
    }
}

async fn serve_files(fleet: Arc<Fleet>, mut requests: mpsc::UnboundedReceiver<FileRequest>) {
    while let Some(request) = requests.recv().await {
        let state_dir = fleet.node.files.state_dir.clone();
        if let Ok(completion) = spawn_blocking(move || super::files::perform(&state_dir, request)).await {
            fleet.core.give(|| Input::Completed(completion));
        }
    }
}

async fn write(
    local: Option<Arc<LocalMember>>,
    write: RecordWrite,
    key: Option<OwnerKey>,
) -> Result<Arc<Records>, WriteError> {
    let local = local.ok_or_else(|| WriteError::NoQuorum(ClusterError::NotMember.to_string()))?;
    match key {
        Some(key) => local.write_records_as_owner(&key, write).await,
        None => local.write_records(write).await,
    }
}

async fn call(local: Option<Arc<LocalMember>>, call: OutgoingCall) -> Result<Vec<u8>, CallError> {
    let local = local.ok_or(CallError::Unreachable)?;
    let OutgoingCall { to, service, request, timeout, is_idempotent } = call;
    if is_idempotent {
        local.call_idempotent(to, service, request, timeout).await
    } else {
        local.call(to, service, request, timeout).await
    }
}

async fn ask(swarms: &Swarms, query: Query) -> Option<Completion> {
    match query {
        Query::Scan(source, options, reply) => answer(reply, swarms.scan(&source, &options)).await,
        Query::ScanWhole(source, options, reply) => answer(reply, swarms.scan_whole(&source, &options)).await,
        Query::FindFiles(path, options, key, settled_by, reply) => {
            answer(reply, swarms.find_files(&path, &options, key, settled_by)).await
        }
        Query::Space(path, reply) => answer(reply, swarms.space(&path)).await,
        Query::Locate(path, options, reply) => answer(reply, swarms.locate(&path, &options)).await,
        Query::List(path, options, position, reply) => {
            answer(reply, swarms.list(&path, &options, position)).await
        }
        Query::DryRun(path, options, position, page, reply) => {
            answer(reply, swarms.dry_run(&path, &options, position, &page)).await
        }
        Query::Probe(peer, direction, duration, reply) => {
            answer(reply, swarms.probe(&peer, direction, duration)).await
        }
        Query::CheckSwitch(directory, reply) => answer(reply, swarms.check_switch(&directory)).await,
        Query::Switch(release, request, reply) => answer(reply, swarms.switch(&release, &request)).await,
        Query::Inspect(release, key, options, is_full, reply) => {
            answer(reply, swarms.inspect(&release, key, &options, is_full)).await
        }
        Query::CheckPool(pool, reply) => answer(reply, swarms.check_pool(&pool)).await,
        Query::ListCopies(pool, reply) => answer(reply, swarms.list_copies(&pool)).await,
        Query::VerifyCopy(key, peer, pieces, reply) => {
            answer(reply, swarms.verify_copy(key, &peer, pieces)).await
        }
        Query::VerifyOwnCopy(step, reply) => answer(reply, swarms.verify_own_copy(&step)).await,
        Query::MarkVerified(copy, reply) => answer(reply, swarms.mark_verified(&copy)).await,
        Query::RemoveCopy(copy, reply) => answer(reply, swarms.remove_copy(&copy)).await,
    }
}

async fn run_hook(node: Arc<Node>, run: HookRun) -> Result<(), HookFailure> {
    let Some(hook) = Hook::of(&run.export, &run.below, &node.mesh().config.exports) else { return Ok(()) };
    let hook = run.variables.into_iter().fold(hook, |hook, (name, value)| hook.with(name, value));
    hook.run()
        .await
        .map_err(|failure| HookFailure { error: failure.error.to_string(), output: failure.output })
}

fn audit(node: &Node, entry: AuditEntry) {
    let record = AuditRecord {
        number: 0,
        at_ms: node.now().unix_ms,
        who: format!("member {}", entry.member),
        role: crate::incoming::AUDIT_ROLE.to_owned(),
        method: "ORDER".to_owned(),
        path: entry.order.map_or_else(|| paths::ORDERS.to_owned(), paths::order),
        status: entry.status,
        request_id: String::new(),
        detail: entry.detail,
    };
    let AuditRecord { who, path, status, detail, .. } = &record;
    tracing::info!(component = "audit", who, path, status, detail, "order");
    node.audit(record);
}
