//! `dwcp vm check-start`, which libvirt's hook runs before a guest starts. It fails if a standby has taken over.
use std::time::{Duration, Instant};

use dwcp_vm::decide::{View, is_conflict};
use dwcp_vm::libvirt::start_hook;
use dwcp_vm::record::{Login, Role};

use super::connection::{Destination, Program};
use super::error_of;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::plain;

pub(super) async fn run(context: &Context, guest: &str) -> Result<Code, CliError> {
    let near = start_hook::record_only(guest).map_err(error_of)?;
    // In the other roles, only `dwcp vm` starts the guest, or its definition has a guard.
    let Some(record) =
        near.record.as_ref().filter(|own| matches!(own.role, Role::Primary | Role::Leaving(_)))
    else {
        return Ok(Code::Ok);
    };
    // The hook passes the domain's definition. A record with another UUID belongs to a deleted guest of the same name.
    let definition = std::io::read_to_string(std::io::stdin())
        .map_err(|error| CliError::general(format!("cannot read the guest's definition: {error}")))?;
    if !definition.contains(&record.layout.uuid) {
        return Ok(Code::Ok);
    }
    let name = plain(guest);
    let refusal = |message: String| {
        CliError::new(Code::Refused, message)
            .with_hint(format!("if no other host runs the guest, `dwcp vm start {name}` starts it here"))
    };
    let conflict = |host: &str| {
        refusal(format!(
            "CONFLICT: the standby of '{name}' on {} has been started, so this copy lacks its writes",
            plain(host)
        ))
    };
    if let Some(host) = &record.conflict {
        return Err(conflict(host));
    }
    let mut is_sure = true;
    for login in &record.logins {
        // A host that has been up since it last heard from the other is not returning from a disaster.
        let is_required = login.is_tried && !start_hook::is_confirmed(guest);
        match ask(context, guest, login, if is_required { BOOT_PATIENCE } else { Duration::ZERO }).await {
            Ok(far) if is_conflict(&near, &far) => {
                // The start is refused in any case, and the next sync makes the same note.
                drop(start_hook::note_conflict(guest, &login.host));
                return Err(conflict(&login.host));
            }
            Ok(_) => {}
            Err(error) if is_required => {
                let host = plain(&login.host);
                return Err(refusal(format!(
                    "cannot ask {host} whether the standby of '{name}' has been started: {}",
                    error.message
                )));
            }
            Err(_) => is_sure = false,
        }
    }
    if is_sure {
        start_hook::note_confirmed(guest).map_err(error_of)?;
    }
    Ok(Code::Ok)
}

/// Tries until `patience` has passed, because libvirt may start its guests before the network is up.
async fn ask(context: &Context, guest: &str, login: &Login, patience: Duration) -> Result<View, CliError> {
    let started = Instant::now();
    let destination = Destination::new(context, login.clone(), Program::Installed).await?;
    loop {
        let answer = tokio::time::timeout(LOGIN_TIMEOUT, destination.record(context, guest)).await;
        match answer.unwrap_or_else(|_| Err(CliError::new(Code::Unreachable, "it does not answer"))) {
            Err(_) if started.elapsed() < patience => tokio::time::sleep(Duration::from_secs(2)).await,
            answer => return answer,
        }
    }
}

const BOOT_PATIENCE: Duration = Duration::from_secs(30);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
