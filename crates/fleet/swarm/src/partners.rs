//! Decides which members a receiver is connected to. It follows the plan, and falls back to other participants if
//! planned ones are dead or have nothing to offer, because data must keep flowing without a planner.
use std::collections::{BTreeMap, BTreeSet};

use crate::download::Download;
use crate::random::Random;
use crate::{Config, Input, Local, MILLISECOND, Member, Output, PARTNERS_MAX, SECOND, Time};

#[derive(Debug)]
pub(crate) struct Partners {
    config: Config,
    participants: Vec<Member>,
    planned: Vec<Member>,
    /// The partners that apply while there is no plan.
    default: Vec<Member>,
    /// Temporary partners, oldest first.
    fallbacks: Vec<Fallback>,
    connecting: BTreeSet<Member>,
    backoffs: BTreeMap<Member, Backoff>,
    /// When each replaced link stopped getting requests.
    draining: BTreeMap<Member, Time>,
    /// When the download last advanced or a fallback was added for it.
    advanced_at: Option<Time>,
    completed_at: Option<Time>,
    random: Random,
}

#[derive(Debug)]
struct Fallback {
    member: Member,
    since: Time,
}

/// A member's failures since it last delivered an item.
#[derive(Debug, Default)]
struct Backoff {
    failures: u32,
    until: Time,
}

impl Partners {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            config: *config,
            participants: Vec::new(),
            planned: Vec::new(),
            default: Vec::new(),
            fallbacks: Vec::new(),
            connecting: BTreeSet::new(),
            backoffs: BTreeMap::new(),
            draining: BTreeMap::new(),
            advanced_at: None,
            completed_at: None,
            random: Random::new(!config.seed),
        }
    }

    pub(crate) fn handle(&mut self, local: &mut Local, download: &mut Download, input: Input) {
        match input {
            Input::Tick => self.maintain(local, download),
            Input::Participants(participants) => self.set_participants(participants),
            Input::Partners(mut planned) => {
                planned.truncate(PARTNERS_MAX);
                self.planned = planned;
            }
            Input::Connected { to, rtt } if self.connecting.remove(&to) => download.add_link(local, to, rtt),
            Input::Disconnected { to } => {
                self.connecting.remove(&to);
                download.remove_link(local, to);
                let backoff = self.backoffs.entry(to).or_default();
                let pause = (BACKOFF_MIN << backoff.failures.min(8)).min(BACKOFF_MAX);
                // The short pause must not replace a ban that is still in force.
                (backoff.failures, backoff.until) =
                    (backoff.failures + 1, backoff.until.max(local.now + pause));
                self.fallbacks.retain(|fallback| fallback.member != to);
            }
            Input::Invalid { from, .. } => {
                self.disconnect(local, download, from);
                self.backoffs.insert(from, Backoff { failures: 1, until: local.now + BAN_DURATION });
                self.fallbacks.retain(|fallback| fallback.member != from);
            }
            Input::Progress { .. } => self.advanced_at = Some(local.now),
            Input::Received { from, .. } if download.link(from).is_some() => {
                self.advanced_at = Some(local.now);
                self.backoffs.remove(&from);
            }
            _ => {}
        }
    }

    fn set_participants(&mut self, participants: Vec<Member>) {
        self.default.retain(|member| participants.contains(member));
        self.fallbacks.retain(|fallback| participants.contains(&fallback.member));
        let source = self.config.source;
        // Only the first receivers pull from the source, so that its number of links does not grow with the order.
        let is_near_source = usize::from(self.config.rank) < PARTNERS_MAX;
        if let Some(source) = source.filter(|source| is_near_source && participants.contains(source))
            && !self.default.contains(&source)
        {
            self.default.insert(0, source);
        }
        let is_free = |member: &&Member| Some(**member) != source && !self.default.contains(member);
        let mut others: Vec<Member> = participants.iter().filter(is_free).copied().collect();
        while self.default.len() < PARTNERS_MAX && !others.is_empty() {
            self.default.push(others.swap_remove(self.random.below(others.len())));
        }
        self.participants = participants;
    }

    fn maintain(&mut self, local: &mut Local, download: &mut Download) {
        let mut desired = Vec::new();
        if local.is_complete() {
            // The last messages to the source need time to leave.
            if local.now < *self.completed_at.get_or_insert(local.now) + LINGER {
                return;
            }
        } else {
            let planned = if self.planned.is_empty() { &self.default } else { &self.planned };
            desired.extend(planned.iter().filter(|member| self.participants.contains(member)));
            self.update_fallbacks(local, download, &desired);
            desired.extend(self.fallbacks.iter().map(|fallback| fallback.member));
        }
        self.close_replaced(local, download, &desired);
        for to in desired {
            if download.link(to).is_none()
                && !self.is_backing_off(to, local.now)
                && self.connecting.insert(to)
            {
                local.outputs.push_back(Output::Connect { to });
            }
        }
    }

    fn update_fallbacks(&mut self, local: &Local, download: &Download, planned: &[Member]) {
        let now = local.now;
        self.fallbacks.retain(|fallback| !planned.contains(&fallback.member));
        let is_down =
            |member: &&Member| download.link(**member).is_none() && self.backoffs.contains_key(member);
        let down = planned.iter().filter(is_down).count();
        // More partners would not help if this node's own storage or rate limit stops the download.
        if download.is_self_limited() {
            self.advanced_at = Some(now);
        }
        let is_starved = now >= *self.advanced_at.get_or_insert(now) + STARVATION_TIMEOUT;
        if is_starved || self.fallbacks.len() < down {
            let Some(member) = self.choose_fallback(now, planned) else { return };
            // The new fallback gets a full timeout to deliver before another is added.
            if is_starved {
                self.advanced_at = Some(now);
            }
            self.fallbacks.push(Fallback { member, since: now });
            // The oldest fallback is dropped, so that a starved receiver keeps trying other participants.
            if self.fallbacks.len() > down.max(EXTRA_LINKS_MAX) {
                self.fallbacks.remove(0);
            }
            return;
        }
        let delivers = |member: &Member| {
            download.link(*member).is_some_and(|link| now < link.progress_at + STARVATION_TIMEOUT)
        };
        // Until a planned partner delivers again, the fallbacks may be the only supply.
        let is_surplus = self.fallbacks.len() > down && planned.iter().any(delivers);
        if is_surplus && now >= self.fallbacks[0].since + FALLBACK_DURATION {
            self.fallbacks.remove(0);
        }
    }

    /// Chooses a random participant. The source is preferred with a probability that sends it about [`PARTNERS_MAX`]
    /// receivers if all of them starve at once.
    fn choose_fallback(&mut self, now: Time, planned: &[Member]) -> Option<Member> {
        let is_free = |member: &Member| {
            !planned.contains(member)
                && !self.is_backing_off(*member, now)
                && self.fallbacks.iter().all(|fallback| fallback.member != *member)
        };
        let free: Vec<Member> = self.participants.iter().copied().filter(is_free).collect();
        let prefers_source = self.random.below(self.participants.len()) < PARTNERS_MAX;
        let source = self.config.source.filter(|source| prefers_source && free.contains(source));
        source.or_else(|| free.get(self.random.below(free.len())).copied())
    }

    /// Closes the links that are no longer desired, once their requests have been served.
    fn close_replaced(&mut self, local: &mut Local, download: &mut Download, desired: &[Member]) {
        let mut closing: Vec<Member> =
            self.connecting.iter().copied().filter(|member| !desired.contains(member)).collect();
        for link in &mut download.links {
            link.is_draining = !desired.contains(&link.member);
            if !link.is_draining {
                self.draining.remove(&link.member);
                continue;
            }
            let since = *self.draining.entry(link.member).or_insert(local.now);
            if link.outstanding() == 0 || local.is_complete() || local.now >= since + DRAIN_TIMEOUT {
                closing.push(link.member);
            }
        }
        closing.into_iter().for_each(|member| self.disconnect(local, download, member));
    }

    fn disconnect(&mut self, local: &mut Local, download: &mut Download, to: Member) {
        self.draining.remove(&to);
        if self.connecting.remove(&to) || download.link(to).is_some() {
            download.remove_link(local, to);
            local.outputs.push_back(Output::Disconnect { to });
        }
    }

    fn is_backing_off(&self, member: Member, now: Time) -> bool {
        self.backoffs.get(&member).is_some_and(|backoff| now < backoff.until)
    }
}

const BACKOFF_MIN: Time = 100 * MILLISECOND;
const BACKOFF_MAX: Time = 3 * SECOND;
/// A ban expires, because the banned member may be the only one that has a piece, and its fault may be transient.
const BAN_DURATION: Time = 300 * SECOND;
const DRAIN_TIMEOUT: Time = 10 * SECOND;
/// The number of fallbacks that a starved receiver adds to its planned partners.
const EXTRA_LINKS_MAX: usize = 4;
const FALLBACK_DURATION: Time = 10 * SECOND;
const LINGER: Time = 2 * SECOND;
const STARVATION_TIMEOUT: Time = 2 * SECOND;
