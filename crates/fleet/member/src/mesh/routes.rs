//! Gives the members their roles in the routes between them (docs/design/routes.md). Every member derives the same roles
//! from the roster, so a caller knows where a member without an address has connected.
use dwcp_abi::ipc::MemberRoles;
use dwcp_cluster::RosterMember;
use serde::{Deserialize, Serialize};

use super::{Member, Membership};

/// What a member needs from others, and what it can do for them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roles {
    /// It has published that it has no data address.
    pub dials_out: bool,
    /// It can pass requests on to members that dial out.
    pub may_be_rendezvous: bool,
    /// It relays data between members that dial out.
    pub offers_relay: bool,
}

impl Roles {
    /// The roles of a member, whose offer of a relay arrives by gossip.
    pub fn of(member: &RosterMember, offers_relay: bool) -> Self {
        let has_address = member.data_address.is_some();
        Self {
            dials_out: member.supports_fleet && !has_address,
            may_be_rendezvous: has_address,
            offers_relay: offers_relay && has_address,
        }
    }
}

impl Membership {
    /// The roles of all members, for the dataplane. The oldest candidates are chosen, because they change least.
    pub fn roles(&self) -> Vec<MemberRoles> {
        let (mut rendezvous, mut relays) = (0, 0);
        let roles = |member: &Member| {
            let Roles { dials_out, may_be_rendezvous, offers_relay } = member.roles;
            let is_rendezvous = may_be_rendezvous && rendezvous < RENDEZVOUS_MAX;
            let is_relay = offers_relay && relays < RELAYS_MAX;
            rendezvous += usize::from(is_rendezvous);
            relays += usize::from(is_relay);
            MemberRoles { fingerprint: member.fingerprint, dials_out, is_rendezvous, is_relay }
        };
        self.members.iter().map(roles).collect()
    }

    /// Whether any member offers a relay.
    pub fn has_relay(&self) -> bool {
        self.members.iter().any(|member| member.roles.offers_relay)
    }
}

/// A member that dials out keeps a connection to each of these, so the limits bound its idle traffic.
const RENDEZVOUS_MAX: usize = 3;
const RELAYS_MAX: usize = 4;
