//! Compares a request to create or join a cluster with the membership that a node already has. A request without a
//! difference needs no change, so it contacts no other member and uses up no invitation.
use crate::attributes::Attributes;
use crate::join::JoinPermit;
use crate::role::Role;
use crate::roster::{INTERNAL_LABELS, Roster, RosterMember};

/// What a request states about a member. A value that it omits matches any.
#[derive(Debug, Clone, Copy)]
pub struct EntryRequest<'a> {
    /// What identifies the cluster.
    pub right: EntryRight<'a>,
    /// The member's name.
    pub name: Option<&'a str>,
    /// The address that it advertises.
    pub address: Option<&'a str>,
    /// Its site, region, labels and role.
    pub attributes: &'a Attributes,
}

/// The right by which a node would enter a cluster.
#[derive(Debug, Clone, Copy)]
pub enum EntryRight<'a> {
    /// The node would create the cluster, with a new owner key.
    Founder {
        /// Whether the node stores the owner key of its present cluster.
        has_owner_key: bool,
    },
    /// The owner key with this public half.
    OwnerKey([u8; 32]),
    /// An invitation or a token.
    Permit(&'a JoinPermit),
}

impl EntryRequest<'_> {
    /// How `member` differs from the request, as clauses about that member.
    pub fn differences(&self, roster: &Roster, member: &RosterMember) -> Vec<String> {
        let invited = match self.right.attributes_in(roster, member) {
            Ok(attributes) => attributes,
            // The terms for another cluster say nothing about this membership.
            Err(reason) => return vec![reason.to_owned()],
        };
        let mut differences = Vec::new();
        differences.extend(difference("name", &member.name, self.name));
        differences.extend(difference("address", &member.address, self.address));
        differences.extend(attribute_differences(member, self.attributes));
        differences.extend(attribute_differences(member, &invited));
        differences
    }
}

impl EntryRight<'_> {
    /// The attributes that come with the right, if that is for the roster's cluster.
    fn attributes_in(self, roster: &Roster, member: &RosterMember) -> Result<Attributes, &'static str> {
        let (is_same_cluster, otherwise) = match self {
            Self::Permit(JoinPermit::Invitation(invitation)) => {
                let owner_key = roster.owner_key.as_ref();
                return invitation.attributes_in(&roster.cluster, owner_key, &member.fingerprint);
            }
            Self::Permit(JoinPermit::Token { token, .. }) => (
                roster.by_fingerprint(&token.fingerprint.0).is_some(),
                "the token is not from a member of that cluster",
            ),
            Self::OwnerKey(public) => {
                (roster.owner_key == Some(public), "that cluster has another owner key")
            }
            // A founder gets the first replica ID and the owner key. It may have lost either, by a change of its role or
            // because the key was taken offline.
            Self::Founder { has_owner_key } => {
                (has_owner_key || member.replica.0 == 0, "another node has created that cluster")
            }
        };
        if is_same_cluster { Ok(Attributes::default()) } else { Err(otherwise) }
    }
}

fn attribute_differences(member: &RosterMember, wanted: &Attributes) -> Vec<String> {
    let [site, region] =
        [&wanted.site, &wanted.region].map(|text| Some(text.as_str()).filter(|it| !it.is_empty()));
    let role = Role::invited(wanted).ok().flatten().map(Role::name);
    let mut differences = Vec::new();
    differences.extend(difference("site", &member.site, site));
    differences.extend(difference("region", member.shown_region(), region));
    differences.extend(difference("role", Role::of(member.replica).name(), role));
    // Further labels are no difference, because `dwcp cluster label` may have added them since.
    for (key, value) in wanted.labels.iter().filter(|(key, _)| !INTERNAL_LABELS.contains(&key.as_str())) {
        let present = member.labels.get(key).map_or("", String::as_str);
        differences.extend(difference(&format!("label {key}"), present, Some(value)));
    }
    differences
}

fn difference(property: &str, present: &str, wanted: Option<&str>) -> Option<String> {
    let wanted = wanted.filter(|wanted| *wanted != present)?.escape_debug();
    if present.is_empty() {
        return Some(format!("its {property} is not set, instead of '{wanted}'"));
    }
    Some(format!("its {property} is '{present}' instead of '{wanted}'"))
}
