//! The supervisor's state machine: decides when to start, restart, stop and kill each daemon. Time is an argument, and
//! the driver owns the processes. It checks only that they are alive, not that they are healthy.
use std::collections::VecDeque;
use std::time::Duration;

/// One of the node's two daemons.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Daemon {
    /// `dwcp-dataplane`.
    Dataplane,
    /// `dwcp-control`.
    Control,
}

impl Daemon {
    /// In start order.
    pub(crate) const ALL: [Self; 2] = [Self::Dataplane, Self::Control];

    /// Name of the binary.
    pub(crate) fn program(self) -> &'static str {
        match self {
            Self::Dataplane => "dwcp-dataplane",
            Self::Control => "dwcp-control",
        }
    }
}

/// An event for the supervisor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Input {
    /// The daemon has started.
    Started(Daemon),
    /// The daemon exited or could not be started, with its exit code if any.
    Ended(Daemon, Option<i32>),
    /// A request to stop the node. Another request ends the drain, and one after the drain kills the daemons.
    Stop,
    /// The drain has ended; see [`Supervisor::is_draining`].
    Drained,
    /// A request to reload the configuration.
    Reload,
    /// The deadline from [`Supervisor::poll_timeout`] has passed.
    Elapsed,
}

/// An action for the driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Output {
    /// Start the daemon.
    Start(Daemon),
    /// Log that the daemon will be restarted after this delay.
    Announce(Daemon, Duration),
    /// Ask the daemon to reload the configuration.
    Reload(Daemon),
    /// Ask the daemon to exit.
    Terminate(Daemon),
    /// Kill the daemon.
    Kill(Daemon),
    /// Both daemons have exited, so exit too.
    Exit(Reason),
}

/// Why the supervisor exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// It was asked to stop.
    Stopped,
    /// The daemon rejected the configuration, so a restart would not help.
    Configuration(Daemon),
}

/// Keeps both daemons running until it is asked to stop. Times are measured from any fixed point.
#[derive(Debug)]
pub(crate) struct Supervisor {
    dataplane: Child,
    control: Child,
    stopping: Option<Reason>,
    is_draining: bool,
    outputs: VecDeque<Output>,
    pauses: Backoff,
}

/// Restart delays: `recovery.backoff` for the first `recovery.max_retries` consecutive exits, then
/// `monitoring.health_check_interval`.
#[derive(Debug, Clone)]
pub(crate) struct Backoff {
    pub(crate) first: Vec<Duration>,
    pub(crate) first_count: usize,
    pub(crate) then: Duration,
}

impl Backoff {
    /// The delay after `deaths` earlier consecutive exits.
    fn after(&self, deaths: usize) -> Duration {
        match self.first.get(deaths).or(self.first.last()) {
            Some(pause) if deaths < self.first_count => *pause,
            _ => self.then,
        }
    }
}

#[derive(Debug, Default)]
struct Child {
    phase: Phase,
    /// Consecutive exits, each after less than [`STEADY`].
    deaths: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    /// Not running and not scheduled to start.
    #[default]
    Down,
    /// To be started at `until`.
    Waiting {
        until: Duration,
    },
    /// The driver has been asked to start it.
    Starting,
    Running {
        since: Duration,
    },
    /// Asked to exit; killed at `until`.
    Ending {
        until: Duration,
    },
    /// Killed.
    Killed,
}

impl Supervisor {
    /// Starts both daemons.
    pub(crate) fn new(pauses: Backoff) -> Self {
        let mut supervisor = Self {
            pauses,
            dataplane: Child::default(),
            control: Child::default(),
            stopping: None,
            is_draining: false,
            outputs: VecDeque::new(),
        };
        for daemon in Daemon::ALL {
            supervisor.start(daemon);
        }
        supervisor
    }

    /// The only mutation; drain [`Self::poll_output`] afterwards.
    pub(crate) fn handle(&mut self, now: Duration, input: Input) {
        match input {
            Input::Started(daemon) => {
                if self.child(daemon).phase == Phase::Starting {
                    self.child(daemon).phase = Phase::Running { since: now };
                }
            }
            Input::Ended(daemon, code) => self.handle_ended(now, daemon, code),
            Input::Drained => self.is_draining = false,
            Input::Stop if self.is_draining => self.is_draining = false,
            Input::Stop if self.stopping.is_some() => self.kill_all(),
            Input::Stop => {
                // Only control knows which work cannot resume.
                self.is_draining = matches!(self.control.phase, Phase::Running { .. });
                self.stop(Reason::Stopped);
            }
            Input::Reload => self.handle_reload(),
            Input::Elapsed => self.handle_elapsed(now),
        }
        self.advance_stop(now);
    }

    /// The next action, or `None` if there is none.
    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// When [`Input::Elapsed`] is due.
    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        let due = |child: &Child| match child.phase {
            Phase::Waiting { until } | Phase::Ending { until } => Some(until),
            Phase::Down | Phase::Starting | Phase::Running { .. } | Phase::Killed => None,
        };
        due(&self.dataplane).into_iter().chain(due(&self.control)).min()
    }

    /// Whether the node is shutting down, so that its processes are expected to exit.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    /// Whether the driver must wait for the work that cannot resume, and then report [`Input::Drained`].
    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining
    }

    /// Only control reads the configuration. If control is not running, it reads the configuration when it starts.
    fn handle_reload(&mut self) {
        if let Phase::Running { .. } = self.control.phase {
            self.outputs.push_back(Output::Reload(Daemon::Control));
        }
    }

    fn handle_ended(&mut self, now: Duration, daemon: Daemon, code: Option<i32>) {
        let child = self.child(daemon);
        let steady = matches!(child.phase, Phase::Running { since } if now.saturating_sub(since) >= STEADY);
        child.phase = Phase::Down;
        if self.stopping.is_some() {
            return;
        }
        if code == Some(EXIT_CONFIGURATION) {
            self.stop(Reason::Configuration(daemon));
            return;
        }
        let child = self.child(daemon);
        if steady {
            child.deaths = 0;
        }
        let deaths = child.deaths;
        child.deaths = deaths.saturating_add(1);
        let pause = self.pauses.after(deaths);
        self.child(daemon).phase = Phase::Waiting { until: now + pause };
        self.outputs.push_back(Output::Announce(daemon, pause));
    }

    fn handle_elapsed(&mut self, now: Duration) {
        for daemon in Daemon::ALL {
            match self.child(daemon).phase {
                Phase::Waiting { until } if until <= now => self.start(daemon),
                Phase::Ending { until } if until <= now => self.kill(daemon),
                Phase::Down
                | Phase::Waiting { .. }
                | Phase::Starting
                | Phase::Running { .. }
                | Phase::Ending { .. }
                | Phase::Killed => {}
            }
        }
    }

    fn start(&mut self, daemon: Daemon) {
        self.child(daemon).phase = Phase::Starting;
        self.outputs.push_back(Output::Start(daemon));
    }

    fn stop(&mut self, reason: Reason) {
        self.stopping = Some(reason);
        for daemon in Daemon::ALL {
            if let Phase::Waiting { .. } = self.child(daemon).phase {
                self.child(daemon).phase = Phase::Down;
            }
        }
    }

    /// After the drain, stops control first, so that it stops submitting work and saves its state, and then the dataplane.
    fn advance_stop(&mut self, now: Duration) {
        if self.is_draining {
            return;
        }
        let Some(reason) = self.stopping else { return };
        for daemon in [Daemon::Control, Daemon::Dataplane] {
            match self.child(daemon).phase {
                Phase::Down => {}
                Phase::Running { .. } => {
                    self.child(daemon).phase = Phase::Ending { until: now + STOP_MAX };
                    self.outputs.push_back(Output::Terminate(daemon));
                    return;
                }
                Phase::Waiting { .. } | Phase::Starting | Phase::Ending { .. } | Phase::Killed => return,
            }
        }
        self.outputs.push_back(Output::Exit(reason));
    }

    fn kill_all(&mut self) {
        for daemon in Daemon::ALL {
            if let Phase::Running { .. } | Phase::Ending { .. } = self.child(daemon).phase {
                self.kill(daemon);
            }
        }
    }

    fn kill(&mut self, daemon: Daemon) {
        self.child(daemon).phase = Phase::Killed;
        self.outputs.push_back(Output::Kill(daemon));
    }

    fn child(&mut self, daemon: Daemon) -> &mut Child {
        match daemon {
            Daemon::Dataplane => &mut self.dataplane,
            Daemon::Control => &mut self.control,
        }
    }
}

/// A daemon that ran this long was stable, so its backoff is reset.
const STEADY: Duration = Duration::from_secs(30);
/// How long a daemon may take to exit before it is killed.
const STOP_MAX: Duration = Duration::from_secs(10);
/// The daemons' exit code for an invalid configuration (sysexits.h, EX_CONFIG).
const EXIT_CONFIGURATION: i32 = 78;

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    fn supervisor() -> Supervisor {
        Supervisor::new(Backoff { first: [1, 2, 4].map(seconds).to_vec(), first_count: 3, then: seconds(10) })
    }

    fn drain(supervisor: &mut Supervisor) -> Vec<Output> {
        std::iter::from_fn(|| supervisor.poll_output()).collect()
    }

    fn step(supervisor: &mut Supervisor, now: Duration, input: Input) -> Vec<Output> {
        supervisor.handle(now, input);
        drain(supervisor)
    }

    fn running() -> Supervisor {
        let mut supervisor = supervisor();
        assert_eq!(
            drain(&mut supervisor),
            [Output::Start(Daemon::Dataplane), Output::Start(Daemon::Control)]
        );
        for daemon in Daemon::ALL {
            assert_eq!(step(&mut supervisor, seconds(0), Input::Started(daemon)), []);
        }
        assert_eq!(supervisor.poll_timeout(), None);
        supervisor
    }

    /// Makes control exit immediately `count` times, and returns the restart delays.
    fn pauses(supervisor: &mut Supervisor, now: &mut Duration, count: usize) -> Vec<u64> {
        let mut pauses = Vec::new();
        for _ in 0..count {
            let outputs = step(supervisor, *now, Input::Ended(Daemon::Control, Some(1)));
            let [Output::Announce(Daemon::Control, pause)] = outputs[..] else { panic!("{outputs:?}") };
            assert_eq!(supervisor.poll_timeout(), Some(*now + pause));
            *now += pause;
            assert_eq!(step(supervisor, *now, Input::Elapsed), [Output::Start(Daemon::Control)]);
            assert_eq!(step(supervisor, *now, Input::Started(Daemon::Control)), []);
            pauses.push(pause.as_secs());
        }
        pauses
    }

    #[test]
    fn a_crashing_daemon_is_restarted_with_backoff() {
        let mut supervisor = running();
        let mut now = seconds(5);
        assert_eq!(pauses(&mut supervisor, &mut now, 5), [1, 2, 4, 10, 10]);
        now += seconds(29);
        assert_eq!(pauses(&mut supervisor, &mut now, 1), [10]);
        now += seconds(30);
        assert_eq!(pauses(&mut supervisor, &mut now, 2), [1, 2]);
    }

    #[test]
    fn a_failed_start_is_treated_as_an_exit() {
        let mut supervisor = supervisor();
        drain(&mut supervisor);
        let outputs = step(&mut supervisor, seconds(0), Input::Ended(Daemon::Dataplane, None));
        assert_eq!(outputs, [Output::Announce(Daemon::Dataplane, seconds(1))]);
        assert_eq!(step(&mut supervisor, Duration::from_millis(999), Input::Elapsed), []);
        assert_eq!(step(&mut supervisor, seconds(1), Input::Elapsed), [Output::Start(Daemon::Dataplane)]);
    }

    #[test]
    fn control_stops_first_and_each_has_its_own_deadline() {
        let mut supervisor = running();
        assert_eq!(step(&mut supervisor, seconds(5), Input::Stop), []);
        assert_eq!(step(&mut supervisor, seconds(9), Input::Drained), [Output::Terminate(Daemon::Control)]);
        assert_eq!(supervisor.poll_timeout(), Some(seconds(19)));
        let outputs = step(&mut supervisor, seconds(10), Input::Ended(Daemon::Control, Some(0)));
        assert_eq!(outputs, [Output::Terminate(Daemon::Dataplane)]);
        assert_eq!(step(&mut supervisor, seconds(20), Input::Elapsed), [Output::Kill(Daemon::Dataplane)]);
        assert_eq!(supervisor.poll_timeout(), None);
        let outputs = step(&mut supervisor, seconds(20), Input::Ended(Daemon::Dataplane, None));
        assert_eq!(outputs, [Output::Exit(Reason::Stopped)]);
    }

    #[test]
    fn a_second_stop_ends_the_drain_and_a_third_kills() {
        let mut supervisor = running();
        step(&mut supervisor, seconds(1), Input::Stop);
        assert_eq!(step(&mut supervisor, seconds(1), Input::Stop), [Output::Terminate(Daemon::Control)]);
        let outputs = step(&mut supervisor, seconds(2), Input::Stop);
        assert_eq!(outputs, [Output::Kill(Daemon::Dataplane), Output::Kill(Daemon::Control)]);
        assert_eq!(step(&mut supervisor, seconds(2), Input::Stop), []);
        assert_eq!(step(&mut supervisor, seconds(2), Input::Ended(Daemon::Control, None)), []);
        let outputs = step(&mut supervisor, seconds(2), Input::Ended(Daemon::Dataplane, None));
        assert_eq!(outputs, [Output::Exit(Reason::Stopped)]);
    }

    #[test]
    fn a_wrong_configuration_stops_everything() {
        let mut supervisor = running();
        let outputs = step(&mut supervisor, seconds(1), Input::Ended(Daemon::Control, Some(78)));
        assert_eq!(outputs, [Output::Terminate(Daemon::Dataplane)]);
        let outputs = step(&mut supervisor, seconds(2), Input::Ended(Daemon::Dataplane, Some(0)));
        assert_eq!(outputs, [Output::Exit(Reason::Configuration(Daemon::Control))]);
    }

    #[test]
    fn stopping_cancels_a_pending_restart() {
        let mut supervisor = running();
        step(&mut supervisor, seconds(1), Input::Ended(Daemon::Control, Some(1)));
        assert_eq!(step(&mut supervisor, seconds(1), Input::Stop), [Output::Terminate(Daemon::Dataplane)]);
        assert_eq!(step(&mut supervisor, seconds(2), Input::Elapsed), []);
        let outputs = step(&mut supervisor, seconds(3), Input::Ended(Daemon::Dataplane, Some(0)));
        assert_eq!(outputs, [Output::Exit(Reason::Stopped)]);
    }

    #[test]
    fn stopping_waits_for_a_starting_daemon() {
        let mut supervisor = supervisor();
        drain(&mut supervisor);
        assert_eq!(step(&mut supervisor, seconds(0), Input::Stop), []);
        let outputs = step(&mut supervisor, seconds(0), Input::Started(Daemon::Control));
        assert_eq!(outputs, [Output::Terminate(Daemon::Control)]);
        let outputs = step(&mut supervisor, seconds(0), Input::Ended(Daemon::Dataplane, None));
        assert_eq!(outputs, []);
        let outputs = step(&mut supervisor, seconds(1), Input::Ended(Daemon::Control, Some(0)));
        assert_eq!(outputs, [Output::Exit(Reason::Stopped)]);
    }

    #[test]
    fn a_reload_reaches_only_a_running_control() {
        let mut supervisor = supervisor();
        let mut outputs = |input| {
            supervisor.handle(seconds(1), input);
            std::iter::from_fn(|| supervisor.poll_output()).collect::<Vec<_>>()
        };
        outputs(Input::Started(Daemon::Dataplane));
        outputs(Input::Started(Daemon::Control));
        assert_eq!(outputs(Input::Reload), [Output::Reload(Daemon::Control)]);
        outputs(Input::Ended(Daemon::Control, Some(1)));
        assert_eq!(outputs(Input::Reload), []);
    }
}
