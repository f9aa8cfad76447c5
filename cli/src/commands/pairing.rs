//! `dwcp peers invite`, `accept`, `invitations` and `revoke`: pair two nodes with one invitation.
use std::io::Read as _;
use std::time::{Duration, SystemTime};

use dwcp_api::client::ClientError;
use dwcp_api::{
    InvitationText, Pairing, PairingRequest, PeerInvitation, PeerInvitationRequest, PeerInvitationState,
    Problem, Timestamp,
};

use super::export_directory::{ExportDirectory, IfMissing};
use crate::applied;
use crate::arguments::{AcceptedInvitation, NewInvitation};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain, quoted};
use crate::table::{Align, Table};
use crate::units;

pub(super) async fn invite(context: &Context, arguments: NewInvitation) -> Result<Code, CliError> {
    let NewInvitation { directory, access, append_only, name, peer, address, expires } = arguments;
    let if_missing = if access == "read" { IfMissing::Refuse("check the path") } else { IfMissing::Create };
    let directory = ExportDirectory::open(context, &directory, if_missing)?;
    if let Some(obstacle) = directory.obstacle(context, &access) {
        return Err(obstacle);
    }
    let is_address_chosen = !address.is_empty();
    let lifetime_s = expires.as_secs().max(1);
    let request = PeerInvitationRequest {
        path: directory.path.clone(),
        export: name,
        access: Some(access),
        peer,
        addresses: address,
        expires_in_seconds: Some(lifetime_s),
    };
    let client = context.client()?;
    let invitation = match append_only {
        Some(hold) => {
            // A daemon that is older than this command would ignore the query, and grant full access.
            client.schedules().await?;
            client.invite_peer_append_only(&request, hold.as_secs()).await
        }
        None => client.invite_peer(&request).await,
    };
    let invitation = invitation.map_err(explain)?;
    directory.keep(context);
    if context.json {
        return output::json(&invitation).map(|()| Code::Ok);
    }
    let PeerInvitation { id, access, path, addresses, token, .. } = &invitation;
    let verb = if append_only.is_some() { "add snapshots to" } else { verb(access) };
    context.note(&format!("invitation {id} lets one node {verb} {}", plain(path)));
    if !is_address_chosen {
        context
            .note(&format!("that node will dial {}; --address changes that", plain(&addresses.join(" or "))));
    }
    context.note(&format!(
        "within {}, run `dwcp peers accept` there, with this secret:",
        units::seconds(lifetime_s)
    ));
    output::result(&format!("{}\n", plain(token.as_ref().map_or("", |token| &token.0))))?;
    Ok(Code::Ok)
}

pub(super) async fn accept(context: &Context, arguments: AcceptedInvitation) -> Result<Code, CliError> {
    let AcceptedInvitation { invitation, peer, address } = arguments;
    // A line break inside a pasted invitation splits it into several arguments.
    let mut text = invitation.concat();
    if text == "-" {
        text.clear();
        let read = std::io::stdin().take(INVITATION_BYTES_MAX).read_to_string(&mut text);
        read.map_err(|error| CliError::system(Code::Usage, "cannot read the invitation", &error))?;
    }
    let request = PairingRequest { token: InvitationText(text), peer, address };
    let client = context.client_with_timeout(ACCEPT_TIMEOUT)?;
    let accepted = client.apply(async |client| client.accept_peer_invitation(&request).await).await;
    let accepted = accepted.map_err(explain)?;
    let Pairing { peer, export, access, .. } = &accepted.document;
    let state = format!("This node may already {} {peer}:{export}/", verb(access));
    applied::report(context, &accepted, &state, |pairing| print_pairing(context, pairing))?;
    Ok(Code::Ok)
}

fn print_pairing(context: &Context, pairing: &Pairing) -> Result<(), CliError> {
    let (peer, export) = (plain(&pairing.peer), format!("{}:{}/", pairing.peer, pairing.export));
    output::result(&format!(
        "paired with {peer}; this node may {} {}\n",
        verb(&pairing.access),
        plain(&export)
    ))?;
    context.note(&match pairing.access.as_str() {
        "read" => format!("next: dwcp fetch {} DIRECTORY", quoted(&export)),
        _ => format!("next: dwcp send PATH {}", quoted(&export)),
    });
    context.note(&format!("`dwcp sync` also takes {peer} to mean this peer; --route=ssh overrides that"));
    Ok(())
}

pub(super) async fn list(context: &Context) -> Result<Code, CliError> {
    let list = context.client()?.peer_invitations().await.map_err(explain)?;
    if context.json {
        output::json(&list)?;
    } else if list.invitations.is_empty() {
        context.note("no invitations: create one with `dwcp peers invite DIRECTORY`");
    } else {
        output::result(&render(&list.invitations, SystemTime::now().into()))?;
    }
    Ok(Code::Ok)
}

pub(super) async fn revoke(context: &Context, id_or_peer: &str) -> Result<Code, CliError> {
    let client = context.client()?;
    let before = client.peer_invitations().await.map_err(explain)?.invitations;
    let list = client.revoke_peer_invitations(id_or_peer).await.map_err(explain)?;
    if context.json {
        return output::json(&list).map(|()| Code::Ok);
    }
    let is_by_id = list.invitations.iter().any(|invitation| invitation.id.eq_ignore_ascii_case(id_or_peer));
    if !is_by_id {
        output::result(&format!("removed {} from all exports\n", plain(id_or_peer)))?;
    }
    for PeerInvitation { id, export, peer, .. } in &list.invitations {
        let result = match before.iter().find(|earlier| earlier.id == *id).map(|earlier| earlier.state) {
            Some(PeerInvitationState::Accepted) => {
                format!("revoked; removed {} from the export {export}", peer.as_deref().unwrap_or_default())
            }
            Some(PeerInvitationState::Revoked) => "was already revoked".to_owned(),
            Some(PeerInvitationState::Open | PeerInvitationState::Expired) | None => "revoked".to_owned(),
        };
        output::result(&format!("{}\n", plain(&format!("invitation {id} {result}"))))?;
    }
    // The node cannot tell who holds an invitation without a name.
    for open in before.iter().filter(|it| it.state == PeerInvitationState::Open && it.peer.is_none()) {
        let is_revoked = list.invitations.iter().any(|revoked| revoked.id == open.id);
        let is_spare = list
            .invitations
            .iter()
            .any(|revoked| revoked.identity.is_some() && revoked.export == open.export);
        if is_spare && !is_revoked {
            let (id, export) = (plain(&open.id), plain(&open.export));
            context.note(&format!("other nodes can still accept the invitation {id} to {export}; `dwcp peers revoke {id}` cancels it"));
        }
    }
    Ok(Code::Ok)
}

fn render(invitations: &[PeerInvitation], now: Timestamp) -> String {
    let titles = ["ID", "STATE", "EXPORT", "ACCESS", "PEER", "FROM", "WHEN"];
    let mut table = Table::new(&titles.map(|title| (title, Align::Left))).dropping(&["FROM", "WHEN"]);
    let between =
        |from: Timestamp, to: Timestamp| units::seconds(to.unix_ms().saturating_sub(from.unix_ms()) / 1000);
    for invitation in invitations {
        let when = match (invitation.state, invitation.accepted_at) {
            (PeerInvitationState::Open, _) => format!("{} left", between(now, invitation.expires_at)),
            (PeerInvitationState::Expired, _) => format!("{} ago", between(invitation.expires_at, now)),
            (PeerInvitationState::Accepted, Some(at)) => format!("{} ago", between(at, now)),
            (PeerInvitationState::Accepted | PeerInvitationState::Revoked, _) => "-".to_owned(),
        };
        let or_dash = |text: &Option<String>| plain(text.as_deref().unwrap_or("-"));
        table.row([
            plain(&invitation.id),
            invitation.state.name().to_owned(),
            plain(&invitation.export),
            plain(&invitation.access),
            or_dash(&invitation.peer),
            or_dash(&invitation.accepted_from),
            when,
        ]);
    }
    table.render()
}

fn verb(access: &str) -> &'static str {
    match access {
        "read" => "read",
        "write" => "write to",
        _ => "read and write",
    }
}

/// Explains the response of a daemon that lacks these routes.
fn explain(error: ClientError) -> CliError {
    match &error {
        ClientError::Refused(problem) if problem.kind == Problem::UNKNOWN_ENDPOINT => {
            CliError::general("this node's daemons are older than 0.6.0, and have no invitations")
                .with_hint("upgrade and restart them, or use `dwcp peers add` on both nodes")
        }
        _ => error.into(),
    }
}

/// Control responds within this time, with either the result or the reason why there is none.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(60);
const INVITATION_BYTES_MAX: u64 = 4096;
