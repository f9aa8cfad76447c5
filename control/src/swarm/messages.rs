//! Converts between control's types and the messages on the swarm socket. Text from the dataplane is sanitised.
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use dwcp_abi::codec::{Encoded, SHORT_BYTES_MAX};
use dwcp_abi::ipc::LongBytes;
use dwcp_abi::ipc::swarm::{self as ipc, Command, MESSAGE_BYTES_MAX};
use dwcp_abi::wire::ErrorCode;
use dwcp_orchestration::order::{Omission, Report};
use dwcp_outcome::{Cause, list, released};

use super::{
    DeclaredPart, Lease, LocalPath, OrderKey, Origin, PartOptions, PartState, PartStatus, PartnerStatus,
    SwarmError,
};
use crate::util::clean;

/// Encodes a command with its length prefix.
pub(super) fn encode(command: &Command<'_>) -> Result<Vec<u8>, SwarmError> {
    let mut buffer = vec![0; MESSAGE_BYTES_MAX];
    let length = command.encode(&mut buffer).map_err(|_| {
        let text =
            format!("a path or the list of filters exceeds the limit of {SHORT_BYTES_MAX} bytes; shorten it");
        SwarmError::new(ErrorCode::Protocol, text)
    })?;
    Ok([&(length as u32).to_le_bytes(), &buffer[..length]].concat())
}

pub(super) fn declare(part: &DeclaredPart) -> Result<Vec<u8>, SwarmError> {
    let (source, trust_anchor) = match &part.origin {
        Origin::Member { name, fingerprint } => (name.as_bytes(), *fingerprint),
        Origin::Stored { root } => (&[][..], *root),
    };
    encode(&Command::Declare(ipc::PartDeclaration {
        order: part.key,
        attempt: part.attempt,
        role: part.role,
        path: local_path(&part.path),
        remote_path: &part.remote_path,
        options: part.options.tree,
        filters: &part.options.filters,
        source,
        trust_anchor,
        participants: LongBytes(&join_names(&part.participants)),
        rank: part.rank,
        is_stored: part.stored.is_some(),
        rule: part.stored.as_ref().map_or(&[], |stored| &stored.rule),
        bytes_max: part.stored.as_ref().map_or(u64::MAX, |stored| stored.bytes_max),
        forwards: part.forwards,
        is_paused: part.paused,
        weight: part.weight,
        versions: ipc::Versions {
            own: part.versions.own,
            base: part.versions.base,
            base_path: part.versions.base_path.as_ref().map_or(ipc::LocalPath::NONE, local_path),
            release: &part.versions.release,
            is_archived: part.versions.is_archived,
            restores: part.versions.restores.as_ref().map_or(&[], |digest| digest),
            restored_order: part.versions.restored_order.unwrap_or_default(),
            keeps_copy: part.versions.keeps_copy,
            is_repair: part.versions.is_repair,
            watch_key: part.versions.watch_key.unwrap_or_default(),
        },
    }))
}

pub(super) fn partners(order: OrderKey, names: &[String]) -> Result<Vec<u8>, SwarmError> {
    encode(&Command::Partners(ipc::Partners { order, names: &join_names(names) }))
}

pub(super) fn lease(order: OrderKey, lease: &Lease) -> Result<Vec<u8>, SwarmError> {
    // In the message, 0 means unlimited.
    let rate = |limit: Option<u64>| limit.map_or(0, |rate| rate.max(1));
    encode(&Command::Lease(ipc::Lease {
        order,
        send_bytes_per_s: rate(lease.send_bytes_per_s),
        receive_bytes_per_s: rate(lease.receive_bytes_per_s),
        duration_ms: milliseconds(lease.duration),
    }))
}

pub(super) fn local_path(path: &LocalPath) -> ipc::LocalPath<'_> {
    let export = path.export.as_ref().map_or(&[][..], |export| export.as_os_str().as_bytes());
    ipc::LocalPath { export, path: &path.path, privileged: path.privileged, may_read: path.may_read }
}

pub(super) fn tree_query<'a>(token: u64, path: &'a LocalPath, options: &'a PartOptions) -> ipc::Scan<'a> {
    ipc::Scan { token, path: local_path(path), options: options.tree, filters: &options.filters }
}

pub(super) fn milliseconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

pub(super) fn part_status(report: &ipc::PartReport<'_>, partners: Vec<PartnerStatus>) -> PartStatus {
    let is_failed = report.state == PartState::Failed;
    let causes = list::decode(report.lines, released::Origin::CompletePart);
    PartStatus {
        state: report.state,
        failure: is_failed.then(|| part_failure(report, &causes)),
        root: root(report.root),
        total_bytes: report.total_bytes,
        files: report.files,
        verified_bytes: report.verified_bytes,
        sent_bytes: report.traffic.sent_bytes,
        received_bytes: report.traffic.received_bytes,
        send_bytes_per_s: report.traffic.send_bytes_per_s,
        receive_bytes_per_s: report.traffic.receive_bytes_per_s,
        pieces: report.pieces,
        pieces_held: report.pieces_held,
        pieces_available: report.pieces_available,
        source_can_leave: report.source_can_leave,
        blocked_links: report.blocked_links,
        partners,
        report: receiver_report(report, &causes),
        age: Duration::ZERO,
    }
}

/// If entries have failed, the part's error lists them, and has the cause of the first.
fn part_failure(part: &ipc::PartReport<'_>, causes: &[Cause]) -> SwarmError {
    let error = SwarmError::decode(part.error, part.text);
    match causes.iter().find(|cause| !cause.kind.is_omission() && !cause.kind.is_note()) {
        Some(first) => SwarmError { text: error.text, ..SwarmError::of(part.error, first) },
        None => error,
    }
}

fn receiver_report(part: &ipc::PartReport<'_>, causes: &[Cause]) -> Report {
    let mut report = Report { deleted: Some(part.deleted), omitted: part.omitted, ..Report::default() };
    for cause in causes {
        if cause.kind.is_omission() && cause.is_entry {
            report.omissions.push(Omission {
                path: dwcp_outcome::Escaped(&cause.path).to_string(),
                reason: cause.detail(),
                kind: Some(cause.kind.name().to_owned()),
            });
        } else if part.state == PartState::Complete {
            // The error of a failed part has its failures and notes.
            report.add_note(cause.kind.name(), cause.to_string());
        }
    }
    report
}

pub(super) fn partner_status(report: &ipc::PartnerReport<'_>) -> PartnerStatus {
    PartnerStatus {
        name: clean(report.name),
        is_connected: report.is_connected,
        sent_bytes: report.traffic.sent_bytes,
        received_bytes: report.traffic.received_bytes,
        send_bytes_per_s: report.traffic.send_bytes_per_s,
        receive_bytes_per_s: report.traffic.receive_bytes_per_s,
        rtt_us: report.rtt_us,
        is_banned: report.is_banned,
    }
}

pub(super) fn root(bytes: [u8; 32]) -> Option<[u8; 32]> {
    (bytes != [0; 32]).then_some(bytes)
}

/// A name whose length does not fit its prefix makes the list too long to encode.
fn join_names(names: &[String]) -> Vec<u8> {
    names.iter().flat_map(|name| (name.len() as u16).to_le_bytes().into_iter().chain(name.bytes())).collect()
}
