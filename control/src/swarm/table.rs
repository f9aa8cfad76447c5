//! The declared parts, their statuses, and the pending queries. The table decides which commands the dataplane still
//! needs, and interprets its reports. It performs no I/O.
use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

use dwcp_abi::ipc::IPC_VERSION;
use dwcp_abi::ipc::swarm::{Command, PARTNER_REPORTS_MAX, QUERIES_MAX, Report};
use dwcp_abi::wire::ErrorCode;
use tokio::sync::oneshot;

use super::leases::Leases;
use super::messages::{self, encode};
use super::{
    DeclaredPart, Lease, OrderKey, PARTS_MAX, PartState, PartStatus, PartnerStatus, ProbeResult, Scan, Space,
    StoredCopy, SwarmError, Totals,
};
use super::{FoundDamage, VerifyResult};
use crate::util::clean;

#[derive(Default)]
pub(super) struct Table {
    parts: BTreeMap<OrderKey, Entry>,
    /// Until the first declaration, the dataplane keeps the parts that it got from a previous control.
    is_declared: bool,
    is_set_sent: bool,
    is_connected: bool,
    is_version_sent: bool,
    /// The partners of the part that is reported next.
    partners: Vec<PartnerStatus>,
    /// The members that the dataplane has yet to dial for orders that are not recorded.
    expected_partners: Vec<String>,
    queries: HashMap<u64, Query>,
    last_token: u64,
    /// The damage that parts have reported, by the copy's name.
    pub(super) damage: BTreeMap<String, FoundDamage>,
    pub(super) totals: Totals,
}

struct Entry {
    part: DeclaredPart,
    is_sent: bool,
    /// The dataplane has [`PARTS_MAX`] other parts, so this one waits.
    is_waiting: bool,
    upstream: Vec<String>,
    is_upstream_sent: bool,
    leases: Leases,
    status: Option<(PartStatus, Instant)>,
    /// The scheduler's weight, which replaces that of the part's priority.
    weight: Option<u8>,
}

struct Query {
    /// The command, until it is sent.
    command: Option<Vec<u8>>,
    results: Results,
    reply: oneshot::Sender<Result<Results, SwarmError>>,
}

/// Everything that the dataplane has reported for a query.
#[derive(Debug, Default)]
pub(super) struct Results {
    pub(super) scan: Option<Scan>,
    pub(super) space: Option<Space>,
    pub(super) probe: Option<ProbeResult>,
    pub(super) copies: Vec<StoredCopy>,
    pub(super) bytes: Option<Vec<u8>>,
    pub(super) verified: Option<VerifyResult>,
}

impl Table {
    pub(super) fn set_parts(&mut self, parts: Vec<DeclaredPart>) {
        let mut previous = std::mem::take(&mut self.parts);
        let mut keys = Vec::new();
        for part in parts {
            let mut entry = previous.remove(&part.key).unwrap_or_else(|| Entry::new(part.clone()));
            if entry.part.attempt != part.attempt {
                (entry.status, entry.is_upstream_sent) = (None, entry.upstream.is_empty());
            }
            entry.is_sent &= entry.part == part;
            keys.push(part.key);
            self.parts.insert(part.key, Entry { part, ..entry });
        }
        self.is_set_sent &= previous.is_empty();
        self.is_declared = true;
        let mut running = self.parts.values().filter(|entry| !entry.is_waiting).count();
        for key in keys {
            if let Some(entry) =
                self.parts.get_mut(&key).filter(|entry| entry.is_waiting && running < PARTS_MAX)
            {
                (entry.is_waiting, self.is_set_sent, running) = (false, false, running + 1);
            }
        }
    }

    pub(super) fn set_partners(&mut self, key: OrderKey, upstream: Vec<String>) {
        if let Some(entry) = self.parts.get_mut(&key).filter(|entry| entry.upstream != upstream) {
            (entry.upstream, entry.is_upstream_sent) = (upstream, false);
        }
    }

    pub(super) fn preconnect(&mut self, peer: String) {
        if self.is_connected && !self.expected_partners.contains(&peer) {
            self.expected_partners.push(peer);
        }
    }

    pub(super) fn set_lease(&mut self, key: OrderKey, lease: Lease) {
        if self.is_connected
            && let Some(entry) = self.parts.get_mut(&key)
        {
            entry.leases.handle_lease(lease, Instant::now());
        }
    }

    pub(super) fn set_weight(&mut self, key: OrderKey, weight: Option<u8>) {
        if let Some(entry) = self.parts.get_mut(&key).filter(|entry| entry.weight != weight) {
            entry.weight = weight;
            entry.is_sent = false;
        }
    }

    pub(super) fn status(&self, key: OrderKey) -> Option<PartStatus> {
        let (status, at) = self.parts.get(&key)?.status.as_ref()?;
        Some(PartStatus { age: at.elapsed(), ..status.clone() })
    }

    pub(super) fn statuses(&self) -> Vec<(OrderKey, PartStatus)> {
        self.parts.keys().filter_map(|&key| Some((key, self.status(key)?))).collect()
    }

    pub(super) const fn is_connected(&self) -> bool {
        self.is_connected
    }

    /// Queues the command that `command` builds for a new token.
    pub(super) fn start_query<'a>(
        &mut self,
        command: impl FnOnce(u64) -> Command<'a>,
    ) -> Result<oneshot::Receiver<Result<Results, SwarmError>>, SwarmError> {
        if !self.is_connected {
            return Err(no_dataplane());
        }
        self.queries.retain(|_, query| !query.reply.is_closed());
        if self.queries.len() >= QUERIES_MAX {
            let text =
                format!("{QUERIES_MAX} scans and probes are in progress, which is the limit; retry later");
            return Err(SwarmError::new(ErrorCode::Busy, text));
        }
        self.last_token += 1;
        let command = Some(encode(&command(self.last_token))?);
        let (reply, response) = oneshot::channel();
        self.queries.insert(self.last_token, Query { command, results: Results::default(), reply });
        Ok(response)
    }

    pub(super) fn handle_connected(&mut self) {
        (self.is_connected, self.is_version_sent, self.is_set_sent) = (true, false, false);
        for entry in self.parts.values_mut() {
            // An empty list is not resent, because the dataplane may still have the plan of a previous control.
            (entry.is_sent, entry.is_upstream_sent) = (false, entry.upstream.is_empty());
        }
    }

    pub(super) fn handle_disconnected(&mut self) {
        (self.is_connected, self.totals.lanes) = (false, 0);
        self.partners.clear();
        for (_, query) in self.queries.drain() {
            // The caller may have timed out.
            drop(query.reply.send(Err(no_dataplane())));
        }
    }

    /// Returns the commands that the dataplane has not been sent yet.
    pub(super) fn take_commands(&mut self) -> Vec<u8> {
        let mut commands = Vec::new();
        if !std::mem::replace(&mut self.is_version_sent, true) {
            commands.push(encode(&Command::Version(IPC_VERSION)));
        }
        let running = self.parts.values_mut().filter(|entry| !entry.is_waiting);
        let running: Vec<&mut Entry> = running.collect();
        if self.is_declared && !std::mem::replace(&mut self.is_set_sent, true) {
            let keys: Vec<u8> = running.iter().flat_map(|entry| entry.part.key).collect();
            commands.push(encode(&Command::Retain(&keys)));
        }
        if !self.expected_partners.is_empty() {
            commands.push(messages::partners(UNRECORDED_ORDER, &std::mem::take(&mut self.expected_partners)));
        }
        let mut bytes: Vec<u8> = commands.into_iter().flatten().flatten().collect();
        for entry in running {
            if let Err(error) = entry.take_commands(&mut bytes) {
                entry.status = Some((PartStatus::failed(error), Instant::now()));
            }
        }
        bytes.extend(self.queries.values_mut().filter_map(|query| query.command.take()).flatten());
        bytes
    }

    /// Returns whether the state of a part has changed.
    pub(super) fn handle_report(&mut self, report: &Report<'_>) -> bool {
        match *report {
            Report::Partner(partner) if self.partners.len() < PARTNER_REPORTS_MAX => {
                self.partners.push(messages::partner_status(&partner));
            }
            Report::Partner(_) => {}
            Report::Part(part) => {
                let status = messages::part_status(&part, std::mem::take(&mut self.partners));
                let entry =
                    self.parts.get_mut(&part.order).filter(|entry| entry.part.attempt == part.attempt);
                return entry.is_some_and(|entry| entry.set_status(status) != Some(part.state));
            }
            Report::Totals(totals) => self.totals = totals,
            Report::Done(done) => {
                if let Some(query) = self.queries.remove(&done.token) {
                    let error = SwarmError::decode(done.error, done.text);
                    // The caller may have timed out.
                    drop(query.reply.send(if done.error == ErrorCode::Ok {
                        Ok(query.results)
                    } else {
                        Err(error)
                    }));
                }
            }
            Report::Scanned(scan) => self.with_results(scan.token, |results| {
                let (bytes, files, is_directory) = (scan.bytes, scan.files, scan.is_directory);
                results.scan = Some(Scan {
                    bytes,
                    files,
                    is_directory,
                    coded_thousandths: scan.coded_thousandths,
                    stamp: scan.stamp,
                });
            }),
            Report::Bytes(found) => {
                self.with_results(found.token, |results| results.bytes = Some(found.bytes.0.to_vec()));
            }
            Report::Space(space) => self.with_results(space.token, |results| {
                results.space = Some(Space { free_bytes: space.free_bytes, total_bytes: space.total_bytes });
            }),
            Report::Probed(probe) => self.with_results(probe.token, |results| {
                results.probe = Some(ProbeResult { bytes_per_s: probe.bytes_per_s, rtt_us: probe.rtt_us });
            }),
            Report::Verified(step) => {
                self.with_results(step.token, |results| results.verified = Some(VerifyResult::Intact(step)));
            }
            Report::Damaged(found) if found.token != 0 => self.with_results(found.token, |results| {
                results.verified = Some(VerifyResult::Damaged(super::pool::found_damage(&found)));
            }),
            Report::Damaged(report) => {
                if self.damage.len() < COPIES_MAX {
                    super::pool::found_damage(&report).insert_if_latest(&mut self.damage, clean(report.name));
                }
            }
            Report::Copy(copy) => self.with_results(copy.token, |results| {
                let (name, rule, root) = (clean(copy.name), copy.rule.to_vec(), messages::root(copy.root));
                if results.copies.len() < COPIES_MAX {
                    results.copies.push(StoredCopy {
                        name,
                        rule,
                        root,
                        verified_ms: copy.verified_ms,
                        bytes: copy.bytes,
                        files: copy.files,
                    });
                }
            }),
        }
        false
    }

    fn with_results(&mut self, token: u64, update: impl FnOnce(&mut Results)) {
        if let Some(query) = self.queries.get_mut(&token) {
            update(&mut query.results);
        }
    }
}

impl Entry {
    fn new(part: DeclaredPart) -> Self {
        let upstream = Vec::new();
        Self {
            part,
            is_sent: false,
            is_waiting: true,
            upstream,
            is_upstream_sent: true,
            leases: Leases::default(),
            status: None,
            weight: None,
        }
    }

    fn take_commands(&mut self, bytes: &mut Vec<u8>) -> Result<(), SwarmError> {
        if !std::mem::replace(&mut self.is_sent, true) {
            let weight = self.weight.unwrap_or(self.part.weight);
            bytes.extend(messages::declare(&DeclaredPart { weight, ..self.part.clone() })?);
            self.leases.handle_declared(self.part.rate_limit);
        }
        if !std::mem::replace(&mut self.is_upstream_sent, true) {
            bytes.extend(messages::partners(self.part.key, &self.upstream)?);
        }
        if let Some(lease) = self.leases.poll(self.part.rate_limit, Instant::now()) {
            bytes.extend(messages::lease(self.part.key, &lease)?);
        }
        Ok(())
    }

    /// Returns the previous state.
    fn set_status(&mut self, status: PartStatus) -> Option<PartState> {
        self.status.replace((status, Instant::now())).map(|(previous, _)| previous.state)
    }
}

fn no_dataplane() -> SwarmError {
    SwarmError::new(ErrorCode::Again, "the dataplane is not running; see `dwcp status` on that node")
}

/// An order has no key until it is recorded. The dataplane dials the partners of any key for which it has no part.
const UNRECORDED_ORDER: OrderKey = [0; 16];
/// Maximum number of copies in the listing of a pool.
const COPIES_MAX: usize = 65_536;

#[cfg(test)]
mod tests;
