//! Performs the steps of one [`Procedure`]. It decides nothing about the guest.
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_vm::Problem;
use dwcp_vm::decide::{Action, End, Goal, Input, Plan, Procedure, Settings, Step};
use dwcp_vm::libvirt::{self, Host, Request};
use tokio::sync::watch;

use super::connection::{Connection, Destination, Setback};
use super::progress::{Phase, Progress};
use super::report::{Measured, Report};
use super::{error_of, estimate, migration, now_ms};
use crate::arguments::VmOptions;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output;
use crate::signals::{self, Interrupts};

/// Whether the user has named the guest.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Selection {
    One,
    All,
}

struct Driver<'a> {
    context: &'a Context,
    settings: Settings,
    destination: &'a Destination,
    options: &'a VmOptions,
    host: Arc<Host>,
    connection: Option<Connection>,
    progress: &'a Progress<'a>,
    /// Becomes true at the first signal.
    is_cancelled: watch::Receiver<bool>,
    selection: Selection,
    logins: u32,
    /// The exit code and the message of the latest lost connection.
    lost: Option<(Code, String)>,
    measured: Measured,
}

/// Syncs or moves one guest.
pub(super) async fn run(
    context: &Context,
    goal: Goal,
    guest: &str,
    selection: Selection,
    destination: &Destination,
    options: &VmOptions,
) -> Result<Report, CliError> {
    let started = Instant::now();
    let host = super::open(context, guest)?;
    let settings = Settings {
        guest: guest.to_owned(),
        near_host: nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned(),
        far_host: destination.name.clone(),
        goal,
        is_dry_run: options.dry_run,
        overwrites: options.overwrite,
        patience_ms: super::patience(context).as_millis() as u64,
        seed: libvirt::random(),
    };
    let mut procedure = Procedure::new(settings.clone());
    let progress = &Progress::new(context, guest, options.progress);
    let (cancel, is_cancelled) = watch::channel(false);
    let mut driver = Driver {
        context,
        settings,
        destination,
        options,
        host,
        connection: None,
        progress,
        is_cancelled,
        selection,
        logins: 0,
        lost: None,
        measured: Measured::default(),
    };
    let mut interrupts = Interrupts::new()?;
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    let mut signal = None;
    let result = loop {
        let step = match procedure.poll(now_ms()) {
            Step::Finish(result) => break result,
            step => step,
        };
        let input = {
            let mut performed = std::pin::pin!(driver.perform(step, procedure.plan()));
            loop {
                tokio::select! {
                    biased;
                    code = interrupts.next() => {
                        if signal.replace(code).is_some() {
                            progress.clear();
                            return Err(CliError::new(code, "stopped without cleaning up").with_hint("run the command again"));
                        }
                        cancel.send_replace(true);
                        progress.note("interrupted; cleaning up");
                    }
                    input = &mut performed => break input,
                    _ = ticks.tick() => progress.tick(),
                }
            }
        };
        procedure.handle(now_ms(), input);
        if signal.is_some() {
            procedure.cancel(Problem::failure(format!("interrupted; '{guest}' stays on this host")));
        }
    };
    progress.clear();
    driver.disconnect().await;
    let outcome = result.map_err(|problem| {
        let of_link =
            driver.lost.take().filter(|(_, message)| *message == problem.message).map(|(code, _)| code);
        let error = error_of(problem);
        CliError { code: signal.or(of_link).unwrap_or(error.code), ..error }
    })?;
    Ok(Report { signal, ..Report::new(&driver.settings, outcome, started.elapsed(), driver.measured) })
}

impl Driver<'_> {
    async fn perform(&mut self, step: Step, plan: &Plan) -> Input {
        self.progress.begin(Phase::of(&step));
        let is_migration = step == Step::Migrate;
        let result = match step {
            Step::Act(End::Near, actions) => self
                .blocking(move |host| host.act(&actions))
                .await
                .map(|view| Input::Viewed(End::Near, Box::new(view))),
            Step::Act(End::Far, actions) => self.act_far(actions).await,
            Step::Connect => self.connect().await,
            Step::Check => self.check().await,
            Step::Send => self.send(plan).await,
            Step::Migrate => self.migrate(plan).await,
            Step::Finish(_) => unreachable!("the loop ends at this step"),
        };
        if let Err(Setback::Lost(error)) = &result {
            if self.connection.is_some() && !*self.is_cancelled.borrow() {
                self.progress.note(&format!("{}; connecting again", error.message));
            }
            self.lost = Some((error.code, error.message.clone())).filter(|_| !error.message.is_empty());
            if let Some(connection) = self.connection.take_if(|_| is_migration) {
                // The migration may still succeed, and the guest may be paused from now on.
                self.measured.paused_at.get_or_insert_with(Instant::now);
                migration::end(Arc::clone(&self.host), connection, error.code == Code::Interrupted).await;
            }
            self.disconnect().await;
        }
        result.unwrap_or_else(Input::from)
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Host) -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, Setback> {
        let host = Arc::clone(&self.host);
        let joined = tokio::task::spawn_blocking(move || work(&host)).await;
        joined.unwrap_or_else(|error| Err(Problem::failure(error.to_string()))).map_err(Setback::Failed)
    }

    fn connection(&self) -> &Connection {
        self.connection.as_ref().expect("the procedure connects before it uses the far host")
    }

    async fn connect(&mut self) -> Result<Input, Setback> {
        self.logins += 1;
        if self.logins > 1 {
            // The login listens for signals too, and must not act on one that has been handled.
            signals::pending().await;
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        let maps = self.options.map.clone();
        let writable = self.blocking(move |host| Ok(host.stage_files(&maps))).await?;
        let login = self.destination.connect(self.context, &self.host, &self.settings.guest, writable);
        // During an outage, the kernel's own attempts to connect become too rare. A user may be typing a password.
        let limit = if self.logins > 1 && !output::is_interactive() { LOGIN_TIMEOUT } else { Duration::MAX };
        let timed_out = || {
            CliError::new(
                Code::Unreachable,
                format!("cannot log in to {}: it does not answer", self.destination.name),
            )
        };
        let connection = tokio::time::timeout(limit, login)
            .await
            .unwrap_or_else(|_| Err(timed_out()))
            .map_err(Setback::Lost)?;
        let Settings { guest, patience_ms, .. } = self.settings.clone();
        let open = Request::Open { guest, sockets: connection.sockets.clone(), patience_ms };
        let view = self.connection.insert(connection).ask(open).await?;
        Ok(Input::Viewed(End::Far, Box::new(view)))
    }

    async fn disconnect(&mut self) {
        if let Some(Connection { pair, .. }) = self.connection.take() {
            pair.close().await;
        }
    }

    async fn act_far(&mut self, actions: Vec<Action>) -> Result<Input, Setback> {
        let resumes = actions.contains(&Action::Run);
        let view = self.connection().ask(Request::Act(actions)).await?;
        if resumes && let Some(paused_at) = self.measured.paused_at.take() {
            self.measured.downtime = Some(paused_at.elapsed());
        }
        Ok(Input::Viewed(End::Far, Box::new(view)))
    }

    async fn check(&mut self) -> Result<Input, Setback> {
        let (settings, maps) = (self.settings.clone(), self.options.map.clone());
        let survey = self.blocking(move |host| host.survey(&settings, &maps)).await?;
        // With `--all`, a map may be meant for another guest.
        if let Some(path) = survey.unused_maps.first().filter(|_| self.selection == Selection::One) {
            let message =
                format!("--map names {path}, but '{}' has no disk or other file there", self.settings.guest);
            return Err(Setback::Failed(Problem::refusal(
                message,
                "`virsh domblklist` shows the paths of its disks",
            )));
        }
        let far = self.connection().ask(Request::Check(Box::new(survey.needs.clone()))).await?;
        if self.settings.is_dry_run {
            self.measured.estimate = Some(estimate::of(self.connection(), &survey.needs, &far).await?);
        }
        Ok(Input::Checked(Box::new(survey.plan)))
    }

    async fn send(&mut self, plan: &Plan) -> Result<Input, Setback> {
        for file in self.host.transfers(plan) {
            let mut sent_bytes = 0;
            let sending = self.connection().send(&file.source, &file.destination, |transfer| {
                sent_bytes = transfer.counts.bytes_wire;
                self.progress.show(
                    Some(&file.target),
                    transfer.counts.bytes_done,
                    transfer.counts.bytes_total,
                    transfer.eta_seconds,
                );
            });
            let sent = tokio::select! {
                sent = sending => sent,
                setback = self.cancelled() => Err(setback),
            };
            self.measured.disk_bytes += sent_bytes;
            sent?;
        }
        Ok(Input::Done)
    }

    async fn migrate(&mut self, plan: &Plan) -> Result<Input, Setback> {
        let (plan, maps, sockets) =
            (plan.clone(), self.options.map.clone(), self.connection().sockets.clone());
        let commands = self
            .blocking(move |host| libvirt::migration::Migration::new(host, &plan, &maps, &sockets))
            .await?;
        let (result, paused_at) =
            migration::run(commands, self.connection(), self.progress, self.cancelled()).await;
        self.measured.paused_at = paused_at;
        result.map(|()| Input::Done)
    }

    /// Closing the connection is the way to stop a transfer.
    async fn cancelled(&self) -> Setback {
        // The sender outlives every step.
        drop(self.is_cancelled.clone().wait_for(|is_cancelled| *is_cancelled).await);
        Setback::Lost(CliError::new(Code::Interrupted, ""))
    }
}

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);
