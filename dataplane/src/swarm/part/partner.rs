//! Numbers the members that a part knows, and measures the traffic with each.
use std::time::Instant;

use dwcp_abi::ipc::swarm::{PARTNER_REPORTS_MAX, PartnerReport, Report, Traffic};
use dwcp_swarm::Member;

use crate::network::peer::PeerName;
use crate::swarm::control::Control;

pub(super) struct Partners {
    /// Indexed by [`Member`]. Entries are never removed, so that the numbers stay valid.
    members: Vec<Partner>,
    measured_at: Instant,
}

pub(super) struct Partner {
    pub(super) name: PeerName,
    is_participant: bool,
    is_banned: bool,
    pub(super) rtt_us: u32,
    pub(super) sent: Meter,
    pub(super) received: Meter,
}

/// A byte count and the EWMA of its rate.
#[derive(Default)]
pub(super) struct Meter {
    bytes: u64,
    measured_bytes: u64,
    pub(super) bytes_per_s: u64,
}

impl Partners {
    pub(super) fn new(now: Instant) -> Self {
        Self { members: Vec::new(), measured_at: now }
    }

    /// Returns the number of a name, or `None` if the part knows too many.
    pub(super) fn add(&mut self, name: &[u8]) -> Option<Member> {
        let known = self.members.iter().position(|partner| *partner.name.0 == *name);
        if known.is_none() && self.members.len() < MEMBERS_MAX {
            let (sent, received) = Default::default();
            self.members.push(Partner {
                name: name.into(),
                is_participant: false,
                is_banned: false,
                rtt_us: 0,
                sent,
                received,
            });
            return Some(self.members.len() as Member - 1);
        }
        known.map(|index| index as Member)
    }

    pub(super) fn set_participants<'a>(&mut self, names: impl Iterator<Item = &'a [u8]>) -> Vec<Member> {
        let participants: Vec<Member> = names.filter_map(|name| self.add(name)).collect();
        self.members.iter_mut().for_each(|partner| partner.is_participant = false);
        for &member in &participants {
            self.get_mut(member).is_participant = true;
        }
        participants
    }

    pub(super) fn participant(&self, name: &PeerName) -> Option<Member> {
        let index = self.members.iter().position(|partner| partner.is_participant && partner.name == *name);
        index.map(|index| index as Member)
    }

    pub(super) fn participant_count(&self) -> usize {
        self.members.iter().filter(|partner| partner.is_participant).count()
    }

    pub(super) fn is_participant(&self, member: Member) -> bool {
        self.get(member).is_participant
    }

    pub(super) fn get(&self, member: Member) -> &Partner {
        &self.members[usize::from(member)]
    }

    pub(super) fn get_mut(&mut self, member: Member) -> &mut Partner {
        &mut self.members[usize::from(member)]
    }

    /// Records that a member has served wrong data, and returns its name.
    pub(super) fn ban(&mut self, member: Member) -> PeerName {
        self.get_mut(member).is_banned = true;
        self.get(member).name.clone()
    }

    pub(super) fn count_sent(&mut self, member: Member, bytes: usize) {
        self.get_mut(member).sent.bytes += bytes as u64;
    }

    pub(super) fn count_received(&mut self, member: Member, bytes: usize) {
        self.get_mut(member).received.bytes += bytes as u64;
    }

    pub(super) fn update_rates(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(std::mem::replace(&mut self.measured_at, now));
        for meter in self.members.iter_mut().flat_map(|partner| [&mut partner.sent, &mut partner.received]) {
            let bytes = meter.bytes - std::mem::replace(&mut meter.measured_bytes, meter.bytes);
            meter.bytes_per_s = (meter.bytes_per_s + bytes * 1000 / elapsed.as_millis().max(1) as u64) / 2;
        }
    }

    /// The sum over all members.
    pub(super) fn traffic(&self) -> Traffic {
        let sum = |field: fn(&Partner) -> u64| self.members.iter().map(field).sum();
        Traffic {
            sent_bytes: sum(|partner| partner.sent.bytes),
            received_bytes: sum(|partner| partner.received.bytes),
            send_bytes_per_s: sum(|partner| partner.sent.bytes_per_s),
            receive_bytes_per_s: sum(|partner| partner.received.bytes_per_s),
        }
    }

    /// Reports the members that have a link or have exchanged data.
    pub(super) fn report(&self, is_connected: impl Fn(Member) -> bool, control: &mut Control) {
        let reports = (0..).zip(&self.members).map(|(member, partner)| PartnerReport {
            name: &partner.name.0,
            is_connected: is_connected(member),
            is_banned: partner.is_banned,
            rtt_us: partner.rtt_us,
            traffic: Traffic {
                sent_bytes: partner.sent.bytes,
                received_bytes: partner.received.bytes,
                send_bytes_per_s: partner.sent.bytes_per_s,
                receive_bytes_per_s: partner.received.bytes_per_s,
            },
        });
        let is_relevant = |report: &PartnerReport<'_>| {
            report.is_connected
                || report.is_banned
                || report.traffic.sent_bytes + report.traffic.received_bytes > 0
        };
        reports
            .filter(is_relevant)
            .take(PARTNER_REPORTS_MAX)
            .for_each(|report| control.report(&Report::Partner(report)));
    }
}

const MEMBERS_MAX: usize = 8192;
