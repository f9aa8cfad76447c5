//! The steps between a receiver's complete tree and the end of its part: the switch to a release, and the export's hook.
//!
//! Nothing here is stored. If control restarts, the dataplane reports the complete tree again and the steps are
//! repeated. The switch then changes nothing, but the hook may run a second time.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::wire::ErrorCode;
use dwcp_fleet::order::{Clearance, End, Ledger, Observation, Outcome, Readiness, State, readiness};
use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::app::App;
use crate::fleet::orders::{self, Access};
use crate::fleet::rights;
use crate::hooks::Hook;
use crate::swarm::{OrderKey, Release, SwarmError};

/// The state of the steps.
#[derive(Debug, Default)]
pub(super) enum Arrival {
    /// The tree is not complete.
    #[default]
    Incomplete,
    /// The tree of a release is complete, but the switch must wait.
    Ready,
    /// The steps are running. Their result is `None` if they must be repeated.
    Running(oneshot::Receiver<Option<End>>),
    /// The dataplane was unavailable, and is asked again at this time.
    Postponed(Instant),
}

impl Arrival {
    /// Takes the next step for the receiver `name`, and returns the result of its part once there is one.
    pub(super) fn advance(
        &mut self,
        app: &Arc<App>,
        ledger: &Ledger,
        name: &str,
        access: Option<&Access>,
        observation: &Observation,
    ) -> Option<End> {
        match self {
            Self::Running(steps) => {
                return match steps.try_recv() {
                    Err(TryRecvError::Empty) => None,
                    Ok(Some(end)) => {
                        *self = Self::Incomplete;
                        Some(end)
                    }
                    Ok(None) | Err(TryRecvError::Closed) => {
                        *self = Self::Postponed(Instant::now() + RETRY_DELAY);
                        None
                    }
                };
            }
            Self::Postponed(until) if Instant::now() < *until => return None,
            Self::Incomplete | Self::Ready | Self::Postponed(_) => {}
        }
        let options = &ledger.order.options;
        let is_complete = observation.result.as_ref().is_some_and(|end| end.outcome == Outcome::Done);
        // A revert has no data to wait for.
        if !is_complete && options.reverted().is_none() {
            return observation.result.clone();
        }
        let hook = access.and_then(|_| hook(app, ledger));
        if options.atomic.is_none() {
            return if hook.is_none() { observation.result.clone() } else { self.start(app, None, hook) };
        }
        *self = Self::Ready;
        // A cancelled, paused or denied order leaves the current release in place.
        let may_switch = ledger.state() == State::Running && observation.clearance == Clearance::Granted;
        let release = access?.release.clone().filter(|_| may_switch)?;
        let reports = orders::progress(app, ledger.id).into_iter().filter(|(_, progress)| progress.is_ready);
        let ready: BTreeSet<String> = reports.map(|(member, _)| member).chain([name.to_owned()]).collect();
        match readiness(ledger, &ready) {
            Readiness::Pending => None,
            Readiness::Unreachable => Some(End::new(
                Outcome::Failed,
                observation.now_ms,
                "not switched, because too many receivers have failed",
            )),
            Readiness::Reached => {
                let reverted = options.reverted().map(|reverted| reverted.key);
                self.start(app, Some(Switch { release, key: ledger.swarm_key(), reverted }), hook)
            }
        }
    }

    /// Whether the tree is complete.
    pub(super) fn is_ready(&self) -> bool {
        !matches!(self, Self::Incomplete)
    }

    /// Whether the steps are running. The part must then stay, whatever happens to the order, until their result is known.
    pub(super) fn is_running(&self) -> bool {
        matches!(self, Self::Running(_))
    }

    fn start(&mut self, app: &Arc<App>, switch: Option<Switch>, hook: Option<Hook>) -> Option<End> {
        let (sender, receiver) = oneshot::channel();
        let app = Arc::clone(app);
        tokio::spawn(async move {
            if sender.send(run_steps(&app, switch, hook).await).is_ok() {
                app.orders.wake.notify_one();
            }
        });
        *self = Self::Running(receiver);
        None
    }
}

struct Switch {
    release: Release,
    key: OrderKey,
    reverted: Option<OrderKey>,
}

async fn run_steps(app: &App, switch: Option<Switch>, hook: Option<Hook>) -> Option<End> {
    if let Some(Switch { release, key, reverted }) = switch {
        match app.swarms.switch(&release, key, reverted).await {
            Ok(()) => {}
            Err(SwarmError {
                code: ErrorCode::Again | ErrorCode::Busy | ErrorCode::Timeout | ErrorCode::NoSpace,
                ..
            }) => {
                return None;
            }
            Err(error) => return Some(End::new(Outcome::Failed, app.now().unix_ms, error.text)),
        }
    }
    if let Some(hook) = hook
        && let Err(error) = hook.run().await
    {
        let text = format!("the files are in place, but the export's hook {error}; see `dwcp logs` there");
        let mut end = End::new(Outcome::Failed, app.now().unix_ms, text);
        end.report.has_hook_failed = true;
        return Some(end);
    }
    Some(End::done(app.now().unix_ms))
}

/// The hook of the export that holds the order's destination.
fn hook(app: &App, ledger: &Ledger) -> Option<Hook> {
    let mesh = app.mesh();
    let order = &ledger.order;
    let (export, below) = rights::covering(&mesh, order.into.path()?.as_bytes())?;
    let event = if order.options.reverted().is_some() { "revert" } else { "order" };
    let hook = Hook::of(export, below, &mesh.config.exports)?;
    let hook = hook.with("EVENT", event).with("ID", ledger.id.to_string());
    Some(hook.with("PEER", &ledger.author).with("NAME", order.source_name().unwrap_or_default()))
}

const RETRY_DELAY: Duration = Duration::from_secs(1);
