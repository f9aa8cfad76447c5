//! The inviter's side: it creates and lists invitations, and grants what one promises. Every function blocks on
//! disk.
use std::net::SocketAddr;
use std::path::Path;

use dwcp_api::{
    InvitationText, PeerInvitation, PeerInvitationRequest, PeerInvitationState, Timestamp, paths,
};
use dwcp_cluster::pairing::{self, Acceptance, Grant};
use dwcp_config::{Access, Export, Identity};

use super::{PairingHandle, configure};
use crate::auth::api_keys::AuditRecord;
use crate::grants::ledger::{Holder, Ledger, Record, Terms, Use};
use crate::grants::{Configuration, check_hook_locations};
use crate::http::ApiError;
use crate::node::{ConfigEdit, node_id};
use crate::settings::Persist;

impl PairingHandle {
    pub(super) fn invite(
        &self,
        request: PeerInvitationRequest,
        append_only_s: Option<u64>,
    ) -> Result<PeerInvitation, ApiError> {
        let lifetime_s = request.expires_in_seconds.unwrap_or(LIFETIME_DEFAULT_S);
        if !(1..=LIFETIME_MAX_S).contains(&lifetime_s) {
            return Err(ApiError::unprocessable("an invitation's lifetime must be from 1 second to 30 days"));
        }
        let terms = Terms { append_only_s, ..terms(&request).map_err(ApiError::unprocessable)? };
        let config = &self.node.settings().config;
        let addresses = addresses(request.addresses, config.peer_listen).map_err(ApiError::unprocessable)?;
        self.node.check_apart_from_own_files(Path::new(&terms.path)).map_err(ApiError::unprocessable)?;
        let access = if terms.access == "read" { Access::Read } else { Access::Write };
        let export = Export {
            name: terms.export.clone(),
            path: terms.path.clone().into(),
            access,
            ..Export::default()
        };
        check_hook_locations(&export, &config.exports).map_err(ApiError::unprocessable)?;
        let edit = self.node.edit_config();
        // Terms that cannot be granted must fail here, and not at the invited node.
        configure(&edit, Persist::No, |configuration| {
            let known = terms.peer.as_ref().and_then(|name| configuration.mesh.resolve_peer(name));
            let known = configuration.mesh.config.peers.iter().find(|peer| Some(peer.name.as_str()) == known);
            let fingerprint = known.map_or(PLACEHOLDER, |peer| peer.identity.0);
            let name =
                configuration.name_for(&fingerprint, terms.peer.as_deref().unwrap_or("invited-node"))?;
            configuration.grant(&terms, &fingerprint, &name)
        })?;
        let (fingerprint, name) = (self.identity()?.fingerprint().0, short_name(&node_id(config)));
        let expires_at = Timestamp::from_unix_ms(self.now().unix_ms() + lifetime_s * 1000);
        let mut ledger = self.load()?;
        for open in
            ledger.invitations.iter().filter(|it| self.state(&ledger, it) == PeerInvitationState::Open)
        {
            if let Some(conflict) = terms.conflict_with(&open.terms) {
                let id = open.id();
                let detail =
                    format!("the open invitation {id} {conflict}; `dwcp peers revoke {id}` cancels it");
                return Err(ApiError::unprocessable(detail));
            }
        }
        // The IDs are short, so a new one may be taken. At most one in 64 is.
        let (record, token) = loop {
            let token = pairing::PeerInvitation::new(fingerprint, name.clone(), addresses.clone());
            let token = token.map_err(|error| ApiError::refused(error.to_string()))?;
            let (digest, terms, addresses) = (hex::encode(token.digest()), terms.clone(), addresses.clone());
            let record = Record {
                digest,
                terms,
                addresses,
                expires_at,
                holder: None,
                is_revoked: false,
                barred: Vec::new(),
            };
            if ledger.invitations.iter().all(|other| other.id() != record.id()) {
                break (record, token);
            }
        };
        let invitation = PeerInvitation {
            token: Some(InvitationText(token.to_string())),
            ..self.describe(&ledger, &record)
        };
        let has_ended = |ledger: &Ledger, it: &Record| {
            matches!(self.state(ledger, it), PeerInvitationState::Expired | PeerInvitationState::Revoked)
        };
        ledger.add(record, has_ended).map_err(ApiError::refused)?;
        self.store(&ledger)?;
        Ok(invitation)
    }

    pub(super) fn invitations(&self) -> Result<Vec<PeerInvitation>, ApiError> {
        let ledger = self.load()?;
        Ok(ledger.invitations.iter().map(|record| self.describe(&ledger, record)).collect())
    }

    /// Grants the invitation that a node has presented. An error is the reason for that node.
    pub(super) fn admit(&self, acceptance: &Acceptance) -> Result<Grant, String> {
        // Only one node can accept an invitation, because this also locks the ledger.
        let edit = self.node.edit_config();
        let mut ledger = self.load().map_err(|error| withhold(&error))?;
        let (index, usage) = ledger.admit(&acceptance.digest, &acceptance.fingerprint, self.now())?;
        let record = &ledger.invitations[index];
        let (terms, id) = (record.terms.clone(), record.id().to_owned());
        let grant = |peer, is_repeat| Grant {
            export: terms.export.clone(),
            access: terms.access.clone(),
            peer,
            is_repeat,
        };
        if usage == Use::Repeat {
            let peer = record
                .holder
                .as_ref()
                .filter(|_| self.state(&ledger, record) == PeerInvitationState::Accepted);
            let peer = peer.ok_or("the inviter has removed the access that this invitation granted")?;
            return Ok(grant(peer.peer.clone(), true));
        }
        // The invited node must not choose its whole name: `dwcp sync NAME:` would send it data that is meant for an
        // ssh host with that name.
        let wanted = terms.peer.clone().unwrap_or_else(|| format!("{}-{id}", short_name(&acceptance.name)));
        let fingerprint = acceptance.fingerprint;
        let configuration = Configuration::read(&edit);
        // The node gains nothing, so the invitation stays open.
        if let Some(peer) = configuration.holder_of(&terms, &fingerprint) {
            return Ok(grant(peer.to_owned(), true));
        }
        let peer = configuration.name_for(&fingerprint, &wanted);
        let peer = peer.map_err(|error| match &terms.peer {
            Some(name) => {
                format!("the invitation is for `{name}`, and the inviter knows another node by that name")
            }
            None => withhold(&ApiError::unprocessable(error)),
        })?;
        let address = acceptance.remote.ip().to_canonical().to_string();
        let detail = format!("{peer} ({}) at {address} accepted {id}", Identity(fingerprint));
        let holder = Holder { fingerprint, peer, address, accepted_at: self.now() };
        self.bind_and_grant(&edit, &mut ledger, index, holder.clone()).map_err(|error| withhold(&error))?;
        self.audit(&format!("{detail}: {} access to {}", terms.access, terms.export));
        Ok(grant(holder.peer, false))
    }

    /// The ledger uses the invitation up before the configuration changes. A crash in between therefore wastes the
    /// invitation, but never lets it grant twice.
    fn bind_and_grant(
        &self,
        edit: &ConfigEdit<'_>,
        ledger: &mut Ledger,
        index: usize,
        holder: Holder,
    ) -> Result<(), ApiError> {
        let (fingerprint, peer) = (holder.fingerprint, holder.peer.clone());
        ledger.invitations[index].holder = Some(holder);
        self.store(ledger)?;
        let terms = &ledger.invitations[index].terms;
        let granted = configure(edit, Persist::Yes, |it| it.grant(terms, &fingerprint, &peer));
        if granted.is_err() {
            // Nothing was granted, so the node can try again once the operator has removed the obstacle.
            ledger.invitations[index].holder = None;
            self.store(ledger)?;
        }
        granted
    }

    pub(super) fn state(&self, ledger: &Ledger, record: &Record) -> PeerInvitationState {
        let mesh = self.node.mesh();
        let export = mesh.config.exports.iter().find(|export| export.name == record.terms.export);
        let has_grant =
            |holder: &Holder| export.is_some_and(|it| mesh.is_listed_peer(it, &holder.fingerprint));
        ledger.state(record, record.holder.as_ref().is_some_and(has_grant), self.now())
    }

    pub(super) fn describe(&self, ledger: &Ledger, record: &Record) -> PeerInvitation {
        let (Terms { export, path, access, peer, .. }, holder) =
            (record.terms.clone(), record.holder.as_ref());
        PeerInvitation {
            schema: PeerInvitation::SCHEMA,
            id: record.id().to_owned(),
            state: self.state(ledger, record),
            export,
            path,
            access,
            addresses: record.addresses.clone(),
            expires_at: record.expires_at,
            peer: holder.map(|holder| holder.peer.clone()).or(peer),
            identity: holder.map(|holder| Identity(holder.fingerprint).to_string()),
            accepted_from: holder.map(|holder| holder.address.clone()),
            accepted_at: holder.map(|holder| holder.accepted_at),
            token: None,
        }
    }

    /// No request to this node's API has caused the change, so the middleware does not record it.
    fn audit(&self, detail: &str) {
        tracing::info!(component = "audit", who = "invitation", detail, "peer added");
        self.node.audit(AuditRecord {
            number: 0,
            at_ms: self.now().unix_ms(),
            who: "invitation".into(),
            role: String::new(),
            method: "PATCH".into(),
            path: paths::INVITATIONS.into(),
            status: 200,
            request_id: String::new(),
            detail: detail.to_owned(),
        });
    }

    pub(super) fn now(&self) -> Timestamp {
        Timestamp::from_unix_ms(self.node.now().unix_ms)
    }

    pub(super) fn load(&self) -> Result<Ledger, ApiError> {
        Ledger::load(&self.node.files.state_dir).map_err(|error| ApiError::refused(error.to_string()))
    }

    pub(super) fn store(&self, ledger: &Ledger) -> Result<(), ApiError> {
        let stored = ledger.store(&self.node.files.state_dir);
        stored.map_err(|error| ApiError::refused(format!("cannot store the invitations: {error}")))
    }
}

/// Logs an error, and returns a reason that reveals no path or name to the other node.
fn withhold(error: &ApiError) -> String {
    tracing::warn!(component = "pairing", error = error.detail(), "cannot grant an invitation");
    "the inviter cannot apply the invitation; `dwcp logs` shows the reason there".to_owned()
}

fn terms(request: &PeerInvitationRequest) -> Result<Terms, String> {
    let directory = Path::new(&request.path).file_name().unwrap_or_default().to_string_lossy();
    let export = request.export.clone().unwrap_or_else(|| as_name(&directory));
    if export.is_empty() {
        return Err(
            "the directory's name has no ASCII letter or digit, so pass the export's name with --name NAME"
                .to_owned(),
        );
    }
    dwcp_config::check_name(&export)?;
    let access = request.access.clone().unwrap_or_else(|| "read-write".to_owned());
    if !["read", "write", "read-write"].contains(&access.as_str()) {
        return Err("the access must be read, write or read-write".to_owned());
    }
    Ok(Terms { export, path: request.path.clone(), access, peer: request.peer.clone(), append_only_s: None })
}

fn addresses(requested: Vec<String>, listen: SocketAddr) -> Result<Vec<String>, String> {
    let count_max = pairing::PeerInvitation::ADDRESSES_MAX;
    if requested.is_empty() {
        return Ok(dwcp_cluster::host_addresses(listen)
            .iter()
            .take(count_max)
            .map(ToString::to_string)
            .collect());
    }
    let with_port = requested.iter().map(|address| dwcp_config::with_default_port(address, listen.port()));
    let addresses: Vec<String> = with_port.collect();
    if addresses.len() > count_max || !addresses.iter().all(|address| is_address(address)) {
        return Err(format!("an invitation lists up to {count_max} addresses, each as HOST or HOST:PORT"));
    }
    Ok(addresses)
}

pub(super) fn is_address(address: &str) -> bool {
    dwcp_config::is_host_and_port(address)
        && address.len() <= dwcp_abi::wire::CLUSTER_TEXT_BYTES_MAX
        && address.chars().all(|c| c.is_ascii_graphic() && c != ',')
}

/// A valid name for a node that calls itself `name`.
pub(super) fn short_name(name: &str) -> String {
    Some(as_name(name)).filter(|name| !name.is_empty()).unwrap_or_else(|| "node".to_owned())
}

/// Replaces the characters that a name may not have. The result leaves room for an ID, and may be empty.
fn as_name(text: &str) -> String {
    let usable = text.chars().map(|c| if c.is_ascii_alphanumeric() || "._".contains(c) { c } else { '-' });
    usable.collect::<String>().trim_matches(['.', '-']).chars().take(NAME_CHARS_MAX).collect()
}

/// Stands for the invited node while the terms are validated.
const PLACEHOLDER: [u8; 32] = [0xff; 32];
const NAME_CHARS_MAX: usize = 58;
const LIFETIME_DEFAULT_S: u64 = 3600;
const LIFETIME_MAX_S: u64 = 30 * 24 * 3600;
