//! Completes connections: hands over established lanes, and counts and reports failures and timeouts. Called by
//! [`super::event_loop`].
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use dwcp_sys::socket::tcp_stats;

use super::accept::source_of;
use super::connection::{Attempt, Origin, Phase};
use super::counters::FailureKind;
use super::dial::{Dial, Goal, QueuedDial};
use super::dial_error::{self, Dialled};
use super::error::HandshakeError;
use super::event_loop::EventLoop;
use super::handshake::Established;
use super::incarnation::{Process, StaleIncarnation};
use super::linger::{LINGER_TIMEOUT, Linger};
use super::routes::describe_route;
use super::signalling::SignallingConnection;
use super::{DialFailed, DialFailure, LaneReady, Purpose};
use crate::network::peer::PeerName;

impl EventLoop {
    pub(super) fn finish_handshake(&mut self, attempt: Attempt) {
        let Attempt { stream, remote, started, origin, phase, .. } = attempt;
        let Phase::Handshake { handshake, .. } = phase else { return };
        if handshake.is_signalling() {
            let Some((fingerprint, label, tls)) = handshake.into_session() else { return };
            return self.add_signalling(
                &origin,
                label,
                SignallingConnection::new(stream, remote, fingerprint, tls),
            );
        }
        let finished = handshake.finish().and_then(|established| {
            stream.set_nonblocking(false)?;
            Ok(established)
        });
        match finished {
            Ok(established) => self.hand_over(stream, remote, started, &origin, established),
            Err(error) => self.report_failure(&origin, remote, &error),
        }
    }

    fn hand_over(
        &mut self,
        stream: TcpStream,
        remote: SocketAddr,
        started: Instant,
        origin: &Origin,
        established: Established,
    ) {
        let Established { endpoints, fingerprint, agreement, secrets, pair } = established;
        let peer = self.peer_config.by_fingerprint(&fingerprint).map(|peer| peer.name.clone());
        let expected = match origin {
            Origin::Dialled(dial) => Some(&dial.peer.name),
            Origin::Accepted | Origin::Failed(_) => peer.as_ref(),
        };
        let Some(peer) = peer.as_ref().filter(|peer| Some(*peer) == expected) else {
            // The configuration changed during the handshake.
            let error = HandshakeError::Identity { presented: fingerprint };
            return self.report_failure(origin, remote, &error);
        };
        let process = Process { identity: fingerprint, instance: agreement.instance };
        let now = Instant::now();
        if let Err(stale) = self.incarnations.check(peer, process, started, now) {
            // A newer incarnation connected during the handshake.
            return self.report_failure(origin, remote, &stale.into());
        }
        let mut path = None;
        if let Origin::Dialled(dial) = origin {
            path.clone_from(&dial.path);
            self.queue.prefer(&dial.peer.address, remote);
        } else {
            path = self.signalling.take_answer(&stream);
        }
        self.parts.counters.count_success();
        self.parts.sink.lane_ready(LaneReady {
            fd: stream.into(),
            peer: peer.clone(),
            fingerprint,
            direction: origin.direction(),
            purpose: Purpose::of(agreement.features),
            instance: agreement.instance,
            incarnation: self.incarnations.register(peer, process, remote.ip().to_canonical(), now),
            token: agreement.token,
            version: agreement.version,
            features: agreement.features,
            chunk_length_max: agreement.chunk_length_max,
            secrets,
            pair,
            remote,
            endpoints,
            path,
            label: agreement.label,
            is_attached: false,
            handover: None,
        });
    }

    pub(super) fn fail_handshake(&mut self, id: u64, attempt: Attempt, error: &HandshakeError) {
        let Attempt { stream, remote, started, deadline, origin, .. } = attempt;
        let over = Origin::Failed(origin.direction());
        match (origin, error) {
            (Origin::Dialled(mut dial), error) if should_try_elsewhere(&dial, error) => {
                self.parts.counters.count(dial_error::failure_kind(error));
                dial.note_failure(remote, error);
                self.connect(*dial, Vec::new(), started, deadline);
            }
            (origin, _) => self.report_failure(&origin, remote, error),
        }
        let Some(linger) = Linger::begin(&stream) else { return };
        let (origin, deadline) = (over, deadline.min(Instant::now() + LINGER_TIMEOUT));
        let phase = Phase::Linger(linger);
        self.attempts.insert(id, Attempt { stream, remote, started, deadline, origin, phase });
        self.advance(id);
    }

    fn report_failure(&mut self, origin: &Origin, remote: SocketAddr, error: &HandshakeError) {
        if let (HandshakeError::Rdma(why), Origin::Dialled(dial)) = (error, origin) {
            self.rdma().record_failure(&dial.peer.name, &why.to_string(), Instant::now());
        }
        let kind = dial_error::failure_kind(error);
        self.parts.counters.count(kind);
        if let HandshakeError::StaleIncarnation(stale) = error {
            self.report_stale_incarnation(stale, remote);
        }
        // A peer without an address is never dialled, so its own handshakes must count too.
        if let HandshakeError::Outdated(peer) = error {
            self.parts.sink.peer_outdated(peer, &error.to_string());
        }
        let is_unauthorized =
            kind == FailureKind::Refused && !matches!(error, HandshakeError::StaleIncarnation(_));
        match origin {
            Origin::Dialled(dial) => {
                let dialled = Dialled { peer: &dial.peer, remote, own: self.own };
                let (failure, reason) = dial_error::handshake_failed(dialled, error);
                self.fail_dial(dial, failure, reason);
            }
            Origin::Accepted if is_unauthorized => self.warn(|| match error {
                HandshakeError::Identity { presented } => {
                    let next = dial_error::add_peer_hint(presented);
                    tracing::warn!(%remote, %error, next, "a connection was refused");
                }
                _ => tracing::warn!(%remote, %error, "a connection was refused"),
            }),
            Origin::Accepted | Origin::Failed(_) => tracing::debug!(%remote, %error, "a connection failed"),
        }
    }

    /// Reports a cloned identity once, however often the stale incarnation retries.
    fn report_stale_incarnation(&mut self, stale: &StaleIncarnation, remote: SocketAddr) {
        if self.incarnations.record_refusal(stale, Instant::now()) {
            let StaleIncarnation { peer, other, .. } = stale;
            let text = dial_error::cloned(peer, remote.ip().to_canonical(), *other);
            tracing::warn!(%peer, "{text}");
            self.parts.sink.peer_cloned(peer, &text);
        }
    }

    pub(super) fn fail_dial(&mut self, dial: &Dial, failure: DialFailure, reason: String) {
        if failure.concerns_peer() {
            for waiting in self.queue.take_similar(dial) {
                self.fail_queued(waiting, failure, reason.clone());
            }
        }

        let (peer, token, purpose) = (dial.peer.name.clone(), dial.token, dial.purpose);
        self.report_failed_dial(
            dial.goal,
            DialFailed { peer, token, purpose, lanes: 1, path: dial.path_id(), failure, reason },
        );
    }

    pub(super) fn fail_queued(&mut self, waiting: QueuedDial, failure: DialFailure, reason: String) {
        let QueuedDial { token, purpose, lanes, .. } = waiting;
        let peer = waiting.peer.name.clone();
        self.report_failed_dial(
            waiting.goal,
            DialFailed { peer, token, purpose, lanes, path: waiting.path_id(), failure, reason },
        );
    }

    pub(super) fn report_failed_dial(&mut self, goal: Goal, failed: DialFailed) {
        match goal {
            Goal::Lane => self.parts.sink.dial_failed(failed),
            Goal::Signalling => self.handle_signalling_failed(failed),
            Goal::RelayLeg(ticket) => self.handle_relay_leg_failed(ticket, &failed.reason),
            Goal::Answer(_) => self.handle_answer_failed(&failed),
        }
    }

    pub(super) fn expire(&mut self) {
        let now = Instant::now();
        for waiting in self.queue.take_overdue(now) {
            let reason = dial_error::unresolved(&waiting.peer, "no answer in time");
            self.fail_queued(waiting, DialFailure::Unresolved, reason);
        }
        // When all slots are in use, idle unauthenticated clients must not block peers for the full timeout.
        let is_full = self.is_full();
        let is_over = |attempt: &Attempt| attempt.due() <= now || is_full && is_slow(attempt, now);
        let overdue = self.attempts.iter().filter(|(_, attempt)| is_over(attempt));
        for id in overdue.map(|(id, _)| *id).collect::<Vec<_>>() {
            let Some(attempt) = self.attempts.remove(&id) else { continue };
            match (&attempt.origin, &attempt.phase) {
                (Origin::Dialled(_), Phase::Connecting { .. }) if now < attempt.deadline => {
                    self.try_next(attempt);
                }
                (Origin::Dialled(_), Phase::Handshake { .. }) if now < attempt.deadline => {
                    self.report_silence(id, attempt);
                }
                (Origin::Dialled(dial), _) => {
                    self.parts.counters.count(FailureKind::TimedOut);
                    let seconds = attempt.deadline.duration_since(attempt.started).as_secs_f32();
                    let pending = dial
                        .indirect_route()
                        .map_or_else(|| attempt.remotes(), |route| vec![describe_route(route)]);
                    let tried = [&dial.failures[..], &pending[..]].concat().join("; ");
                    let reason = dial_error::timed_out(&dial.peer.name, &tried, seconds);
                    self.fail_dial(dial, DialFailure::TimedOut, reason);
                }
                (Origin::Accepted, _) => self.count_timeout(&attempt),
                (Origin::Failed(_), _) => {}
            }
        }
    }

    /// Closes the oldest slow handshake of a source that is at its limit, so that an idle client cannot block a peer
    /// behind the same address. Returns false if there is none.
    pub(super) fn replace_slow(&mut self, source: IpAddr, now: Instant) -> bool {
        let is_one = |attempt: &Attempt| source_of(attempt.remote) == source && is_slow(attempt, now);
        let oldest = self.attempts.iter().find(|(_, attempt)| is_one(attempt)).map(|(id, _)| *id);
        let Some(attempt) = oldest.and_then(|id| self.attempts.remove(&id)) else { return false };
        self.count_timeout(&attempt);
        true
    }

    fn count_timeout(&self, attempt: &Attempt) {
        self.parts.counters.count(FailureKind::TimedOut);
        tracing::debug!(remote = %attempt.remote, "handshake timed out");
    }

    /// Tells the path table that a pending dial has received a packet.
    pub(super) fn report_progress(&mut self, dial: Option<&Dial>, stream: &TcpStream) {
        if let Some(path) = dial.and_then(Dial::path_id) {
            let rtt_us = tcp_stats(stream).map_or(0, |stats| stats.rtt_us);
            self.parts.sink.dial_progressed(path, Duration::from_micros(rtt_us.into()));
        }
    }

    /// Reports before the timeout that the peer does not respond. This happens if its dataplane is dead and another
    /// process holds the listener. The handshake continues, because a dataplane that is starting responds eventually.
    fn report_silence(&mut self, id: u64, mut attempt: Attempt) {
        let Attempt { remote, origin, phase, .. } = &mut attempt;
        if let (Origin::Dialled(dial), Phase::Handshake { handshake, silent, .. }) = (origin, phase)
            && silent.take().is_some()
            && !handshake.is_answered()
            && let Some(path) = dial.path_id()
        {
            // Report once for all concurrent dials on the path.
            self.attempts.values_mut().for_each(|other| other.cancel_silence_report(path));
            self.parts.sink.dial_unanswered(path, &dial_error::unanswered(*remote));
        }
        self.attempts.insert(id, attempt);
    }

    /// Fails all pending dials and closes all incomplete connections.
    pub(super) fn close(mut self) {
        let reason = |peer: &PeerName| format!("this node is stopping: no lane to the peer `{peer}`");
        for call in std::mem::take(&mut self.calls).into_values() {
            self.fail_dial(&call.dial, DialFailure::Busy, reason(&call.dial.peer.name));
        }
        for attempt in std::mem::take(&mut self.attempts).into_values() {
            if let Origin::Dialled(dial) = &attempt.origin {
                self.fail_dial(dial, DialFailure::Busy, reason(&dial.peer.name));
            }
        }
        for waiting in self.queue.take_all() {
            let reason = reason(&waiting.peer.name);
            self.fail_queued(waiting, DialFailure::Busy, reason);
        }
        self.parts.counters.set_half_open(0);
    }
}

/// Whether a dial whose handshake has failed continues with its next address.
fn should_try_elsewhere(dial: &Dial, error: &HandshakeError) -> bool {
    // The relay may have caused any error, and the message must name it.
    if dial.is_relayed() {
        return true;
    }
    // A private address may belong to another node at this site.
    !dial.addresses.is_empty() && dial_error::may_be_elsewhere(error)
}

/// Whether this is an incoming handshake that takes unusually long.
fn is_slow(attempt: &Attempt, now: Instant) -> bool {
    let age = now.saturating_duration_since(attempt.started);
    matches!(attempt.origin, Origin::Accepted) && age >= SLOW_WHEN_FULL
}

/// A handshake takes a few RTTs.
const SLOW_WHEN_FULL: Duration = Duration::from_secs(5);
