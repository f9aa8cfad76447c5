//! The members of the cluster with their attributes and data addresses, as control reads them.
use std::collections::BTreeMap;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::MemberInfo;
use dwcp_consensus::{Member, ReplicaId};

use crate::attributes::{Attributes, REGION_LABEL};
use crate::fleet_state::Profile;
use crate::signature::Statement;
use crate::state_machine::State;
use crate::text::clean;
use crate::{announcement, restriction, role};

/// The members at one position of the log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Roster {
    /// The cluster ID.
    pub cluster: [u8; 32],
    /// The public owner key.
    pub owner_key: Option<[u8; 32]>,
    /// The members, including this node, sorted by replica ID.
    pub members: Vec<RosterMember>,
    /// Whether the cluster has applied a signed action.
    pub is_fleet_enabled: bool,
    /// Whether the state machine refuses admissions and removals without the owner key.
    pub is_restricted: bool,
    /// Whether a command of this process has been decided. Until then, the roster may be older than it was before a
    /// restart.
    pub is_caught_up: bool,
    /// Whether `members` has only those that this non-voter works with. A missing name then proves nothing.
    pub is_partial: bool,
}

/// One member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RosterMember {
    /// Its name.
    pub name: String,
    /// SHA-256 of its certificate.
    pub fingerprint: [u8; 32],
    /// Its replica ID, which another node may get after this one leaves or changes its role.
    pub replica: ReplicaId,
    /// The `host:port` on which it accepts other members; empty if it only dials out.
    pub address: String,
    /// The `host:port` of its dataplane, once it has published one.
    pub data_address: Option<String>,
    /// Its site; the default is its name.
    pub site: String,
    /// The region that the owner key has given it; may be empty. Selectors match only this one.
    pub region: String,
    /// The region that it stated when it joined; may be empty.
    pub stated_region: String,
    /// Whether `stated_region` is its only region.
    pub is_region_unconfirmed: bool,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Whether it has announced that it understands records and calls.
    pub supports_fleet: bool,
    /// Whether it has announced that it knows the rules of restricted membership.
    pub supports_restriction: bool,
    /// The public key of its replica.
    pub signing_key: [u8; 32],
}

impl Roster {
    pub(crate) fn of(state: &State, cluster: [u8; 32], is_caught_up: bool) -> Self {
        Self {
            cluster,
            owner_key: state.fleet.as_ref().and_then(|fleet| fleet.owner_key),
            members: state.members.values().filter_map(|member| RosterMember::of(state, member)).collect(),
            is_fleet_enabled: state.fleet.is_some(),
            is_restricted: state.is_restricted(),
            is_caught_up,
            is_partial: false,
        }
    }

    /// Whether the cluster has so many non-voters that they get partial rosters.
    pub fn is_large(&self) -> bool {
        self.is_partial
            || self.members.iter().rev().nth(SMALL_NON_VOTERS_MAX).is_some_and(|it| !it.is_voter())
    }

    /// Whether the membership is not restricted yet, but can be.
    pub fn is_ready_to_restrict(&self) -> bool {
        let is_supported = self.members.iter().all(|member| member.supports_restriction);
        self.owner_key.is_some() && !self.is_restricted && is_supported
    }

    /// Whether every member has announced support for records. No record can be written before that.
    pub fn has_all_announcements(&self) -> bool {
        self.is_fleet_enabled || self.members.iter().all(|member| member.supports_fleet)
    }

    /// The member with this name.
    pub fn by_name(&self, name: &str) -> Option<&RosterMember> {
        self.members.iter().find(|member| member.name == name)
    }

    /// The member with this fingerprint.
    pub fn by_fingerprint(&self, fingerprint: &[u8; 32]) -> Option<&RosterMember> {
        self.members.iter().find(|member| member.fingerprint == *fingerprint)
    }

    /// The member with this replica ID.
    pub fn by_replica(&self, replica: ReplicaId) -> Option<&RosterMember> {
        let index = self.members.binary_search_by_key(&replica, |member| member.replica).ok()?;
        self.members.get(index)
    }

    /// Verifies a signature of [`OwnerKey::sign`](crate::OwnerKey::sign) against the current owner key.
    pub fn is_signed_by_owner(&self, domain: &str, bytes: &[u8], signature: &[u8; 64]) -> bool {
        let statement = Statement::application(&self.cluster, domain, bytes);
        self.owner_key.is_some_and(|key| statement.is_signed_by(&key, signature))
    }

    /// Verifies a signature of [`LocalMember::sign`](crate::LocalMember::sign) against a member's current key.
    pub fn is_signed_by(
        &self,
        fingerprint: &[u8; 32],
        domain: &str,
        bytes: &[u8],
        signature: &[u8; 64],
    ) -> bool {
        let statement = Statement::application(&self.cluster, domain, bytes);
        self.by_fingerprint(fingerprint)
            .is_some_and(|member| statement.is_signed_by(&member.signing_key, signature))
    }
}

impl RosterMember {
    /// Whether the member has announced this data address. An empty one stands for none.
    pub fn has_announced(&self, data_address: &str) -> bool {
        self.supports_fleet && self.data_address.as_deref().unwrap_or("") == data_address
    }

    fn of(state: &State, member: &Member) -> Option<Self> {
        let about = MemberInfo::decode(&member.about).ok()?;
        let profile = match &state.fleet {
            Some(fleet) => fleet.profiles.get(&about.fingerprint).cloned(),
            None => announcement::stored(&state.values, member).map(|address| Profile::new(&about, address)),
        };
        let supports_fleet = profile.is_some();
        let Profile { data_address, attributes, .. } = profile.unwrap_or_else(|| Profile::new(&about, ""));
        let name = clean(about.name);
        let stated_region = clean(about.region);
        let is_region_unconfirmed = !attributes.is_region_confirmed(&stated_region);
        let Attributes { site, region, mut labels } = attributes;
        labels.retain(|key, _| !INTERNAL_LABELS.contains(&key.as_str()));
        Some(Self {
            site: if site.is_empty() { name.clone() } else { site },
            name,
            fingerprint: about.fingerprint,
            replica: member.replica,
            address: clean(about.address),
            data_address: Some(data_address).filter(|address| !address.is_empty()),
            region: if is_region_unconfirmed { String::new() } else { region },
            stated_region,
            is_region_unconfirmed,
            labels,
            supports_fleet,
            supports_restriction: state.is_restricted() || restriction::has_announced(&state.values, member),
            signing_key: member.keys.0,
        })
    }

    /// Whether it takes part in consensus.
    pub fn is_voter(&self) -> bool {
        role::is_voter(self.replica)
    }

    /// Its attributes, in the form that [`LocalMember::set_attributes`](crate::LocalMember::set_attributes) takes.
    pub fn attributes(&self) -> Attributes {
        let site = if self.site == self.name { String::new() } else { self.site.clone() };
        let attributes =
            Attributes { site, region: self.shown_region().to_owned(), labels: self.labels.clone() };
        if self.is_region_unconfirmed { attributes } else { self.confirmed(attributes) }
    }

    /// Its attributes with a region that the owner key sets.
    pub fn attributes_with_region(&self, region: String) -> Attributes {
        self.confirmed(Attributes { region, ..self.attributes() })
    }

    /// Its region for display, whether or not the owner key has set it.
    pub fn shown_region(&self) -> &str {
        if self.is_region_unconfirmed { &self.stated_region } else { &self.region }
    }

    fn confirmed(&self, mut attributes: Attributes) -> Attributes {
        attributes.confirm_region(&self.stated_region);
        attributes
    }
}

impl Default for RosterMember {
    fn default() -> Self {
        Self {
            name: String::new(),
            fingerprint: [0; 32],
            replica: ReplicaId(0),
            address: String::new(),
            data_address: None,
            site: String::new(),
            region: String::new(),
            stated_region: String::new(),
            is_region_unconfirmed: false,
            labels: BTreeMap::new(),
            supports_fleet: false,
            supports_restriction: false,
            signing_key: [0; 32],
        }
    }
}

/// The labels that the roster omits. The last two only carry the export that a member's invitation has asked for.
pub(crate) const INTERNAL_LABELS: [&str; 4] =
    [REGION_LABEL, role::ROLE_LABEL, "dwcp.export", "dwcp.export-writer"];
/// Up to this number of non-voters, a partial roster would have most of them.
const SMALL_NON_VOTERS_MAX: usize = 16;
