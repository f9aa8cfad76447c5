//! Reads random pieces back from another holder. Both dataplanes open their copy as a part for the time of the check.
use std::time::Duration;

use dwcp_abi::wire::ErrorCode;
use dwcp_cluster::RosterMember;
use dwcp_orchestration::placement::{DataSet, Outcome};
use dwcp_outcome::{Cause, CauseKind};

use super::calls::{Request, call, random_nonce};
use super::pool::{copy_path, own_pool};
use super::view::view;
use crate::fleet::Fleet;
use crate::fleet::state::pools::ReadBack;
use crate::ports::LocalMember;
use crate::swarm::{DeclaredPart, OrderKey, Origin, PartOptions, PartState, Role, Stored};

/// Checks `pieces` pieces of `holder`'s copy against this node's manifest.
pub(crate) async fn read_back(
    fleet: &Fleet,
    local: &LocalMember,
    set: &DataSet,
    holder: &str,
    pieces: u32,
) -> Outcome {
    let nonce = random_nonce(fleet);
    let (key, name) = (key(&local.fingerprint(), nonce), &set.rule.name);
    let Some(part) = local.roster().by_name(holder).and_then(|member| part(fleet, set, key, member)) else {
        return Outcome::Refused(Vec::new());
    };
    let peer = part.participants[0].clone();
    // The other member has not shown yet that it has the data, so it must not get any.
    if let Err(error) = open(fleet, DeclaredPart { forwards: false, ..part }, None).await {
        tracing::warn!(component = "itp", dataset = name, %error, "cannot open this node's copy");
        return Outcome::Postponed;
    }
    let result =
        match call(local, holder, Request::OpenReadBack { set: set.id.clone(), nonce, asks_witnesses: true })
            .await
        {
            Ok(_) => {
                match fleet.runtime.timeout(LIFETIME, fleet.swarms.verify_copy(&key, &peer, &pieces)).await {
                    Ok(result) => result.map_err(|error| (error.code, error.text)),
                    Err(_) => Err((ErrorCode::Timeout, "the pieces did not arrive in time".to_owned())),
                }
            }
            // Only the pieces can show that a copy is damaged, so the kind of a refusal does not matter.
            Err(cause) => Err((ErrorCode::Busy, cause.to_string())),
        };
    close(fleet, key);
    // The other part expires if this call fails.
    drop(call(local, holder, Request::CloseReadBack { nonce }).await);
    match result {
        Ok(()) => Outcome::Done,
        Err((ErrorCode::Integrity | ErrorCode::NotFound, error)) => {
            tracing::error!(component = "itp", dataset = name, holder, error, "a copy is damaged or absent");
            Outcome::Corrupt
        }
        Err((_, error)) => {
            tracing::info!(component = "itp", dataset = name, holder, error, "cannot read a copy back");
            Outcome::Refused(Vec::new())
        }
    }
}

/// Opens this node's copy to another holder.
pub(super) async fn serve(
    fleet: &Fleet,
    local: &LocalMember,
    reader: &RosterMember,
    id: &str,
    nonce: u64,
) -> Result<(), Cause> {
    let view = view(fleet, local);
    let set = view
        .catalog
        .sets
        .get(id)
        .ok_or_else(|| Cause::new(CauseKind::NotFound, "it does not know the data set"))?;
    {
        let state = fleet.pools.state();
        if !state.holder.as_ref().is_some_and(|holder| holder.may_read_back(set, &reader.name)) {
            return Err(Cause::new(
                CauseKind::Forbidden,
                format!("{} is not known as a holder", reader.name),
            ));
        }
        let readers = || state.read_backs.values().filter_map(|read_back| read_back.reader.as_ref());
        if readers().count() >= SERVED_MAX
            || readers().filter(|name| **name == reader.name).count() >= SERVED_TO_ONE_MAX
        {
            return Err(Cause::new(CauseKind::Busy, "it serves as many read-backs as it can"));
        }
    }
    let part = part(fleet, set, key(&reader.fingerprint, nonce), reader)
        .ok_or_else(|| Cause::new(CauseKind::NotFound, "it has no copy to serve"))?;
    open(fleet, part, Some(reader.name.clone())).await
}

/// The key of a read-back's parts. A reader cannot choose the key of an order or of another reader.
pub(super) fn key(reader: &[u8; 32], nonce: u64) -> OrderKey {
    let mut key = OrderKey::default();
    let mut hasher = blake3::Hasher::new_derive_key("dwcp read-back");
    hasher.update(reader).update(&nonce.to_le_bytes()).finalize_xof().fill(&mut key);
    key
}

pub(super) fn close(fleet: &Fleet, key: OrderKey) {
    fleet.pools.state_mut().read_backs.remove(&key);
    fleet.orders.wake.notify();
}

fn part(fleet: &Fleet, set: &DataSet, key: OrderKey, other: &RosterMember) -> Option<DeclaredPart> {
    let mesh = fleet.host.mesh();
    let root = blake3::Hash::from_hex(&set.copy_at(&mesh.local()?.name)?.record.manifest).ok()?.into();
    Some(DeclaredPart {
        key,
        attempt: 0,
        role: Role::Holder,
        path: copy_path(&own_pool(&mesh)?.path, &set.rule),
        remote_path: Vec::new(),
        options: PartOptions::default(),
        origin: Origin::Stored { root },
        participants: vec![mesh.peer_name(&other.fingerprint)?.to_owned()],
        rank: 0,
        stored: Some(Stored { rule: set.rule.to_bytes(), bytes_max: set.rule.bytes }),
        forwards: true,
        rate_limit: None,
        versions: Default::default(),
        paused: false,
        weight: 4,
    })
}

/// Declares a part and waits until the dataplane has opened it.
async fn open(fleet: &Fleet, part: DeclaredPart, reader: Option<String>) -> Result<(), Cause> {
    let (key, mut changes) = (part.key, fleet.swarms.watch());
    fleet
        .pools
        .state_mut()
        .read_backs
        .insert(key, ReadBack { part, reader, expires_at: fleet.now().instant + OPEN_TIMEOUT + LIFETIME });
    fleet.orders.wake.notify();
    let opened = async {
        loop {
            match fleet.swarms.status(key) {
                Some(status) if status.state == PartState::Complete => return Ok(()),
                Some(status) if status.state == PartState::Failed => {
                    return Err(status
                        .failure
                        .map_or_else(|| Cause::new(CauseKind::Unknown, ""), Cause::from));
                }

                Some(_) | None => changes.changed().await,
            }
        }
    };
    let result = fleet.runtime.timeout(OPEN_TIMEOUT, opened).await;
    result
        .unwrap_or_else(|_| {
            Err(Cause::new(CauseKind::Timeout, "the dataplane did not open the copy in time"))
        })
        .inspect_err(|_| close(fleet, key))
}

const OPEN_TIMEOUT: Duration = Duration::from_secs(20);
/// Enough for 16 MiB at 500 kbit/s.
const LIFETIME: Duration = Duration::from_secs(300);
const SERVED_MAX: usize = 24;
const SERVED_TO_ONE_MAX: usize = 8;
