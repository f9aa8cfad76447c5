//! Performs the steps of one [`Procedure`]. It decides nothing about the guest.
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_vm::Problem;
use dwcp_vm::decide::{Action, End, Goal, Input, Plan, Procedure, Settings, Step, View};
use dwcp_vm::libvirt::{self, Host, Request, Survey, start_hook};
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
    /// How long the first login has taken.
    login_time: Duration,
    /// The far host's latest view.
    far: View,
    /// The result of the latest check.
    survey: Option<Survey>,
    migration: migration::Traces,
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
        far: destination.login.clone(),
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
        login_time: Duration::ZERO,
        far: View::default(),
        survey: None,
        migration: migration::Traces::default(),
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
            let mut performed = std::pin::pin!(driver.perform(step, &procedure));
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
    async fn perform(&mut self, step: Step, procedure: &Procedure) -> Input {
        self.progress.begin(Phase::of(&step));
        let result = match step {
            Step::Act(End::Near, actions) => {
                self.act_near(actions).await.map(|view| Input::Viewed(End::Near, Box::new(view)))
            }
            Step::Act(End::Far, actions) => self.ask(Request::Act(actions), procedure).await,
            Step::Connect => self.connect(procedure).await,
            Step::Check => self.check().await,
            Step::Send => self.send(procedure).await,
            Step::Recheck => {
                let needs = self.survey.as_ref().expect("a pass begins with its check").needs.clone();
                self.ask(Request::Recheck(Box::new(needs)), procedure).await
            }
            Step::Migrate => self.migrate(procedure).await,
            Step::Finish(_) => unreachable!("the loop ends at this step"),
        };
        if let Err(Setback::Lost(error)) = &result {
            if !error.message.is_empty() {
                if self.connection.is_some() && !*self.is_cancelled.borrow() {
                    self.progress.note(&format!("{}; connecting again", error.message));
                }
                self.lost = Some((error.code, error.message.clone()));
            }
            self.disconnect().await;
        }
        if let Some(pausing) = self.migration.pausing.take() {
            // The next view must show the pause, so that the procedure ends it.
            drop(pausing.await);
        }
        result.unwrap_or_else(Input::from)
    }

    async fn act_near(&self, actions: Vec<Action>) -> Result<View, Setback> {
        self.blocking(move |host| host.act(&actions)).await
    }

    async fn require_unchanged(&self, procedure: &Procedure) -> Result<(), Setback> {
        let view = self.act_near(Vec::new()).await?;
        if procedure.is_unchanged(&view) { Ok(()) } else { Err(Setback::Changed) }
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

    async fn connect(&mut self, procedure: &Procedure) -> Result<Input, Setback> {
        self.logins += 1;
        if self.logins > 1 {
            // The login listens for signals too, and must not act on one that has been handled.
            signals::pending().await;
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        let maps = self.options.map.clone();
        let mut writable = self.blocking(move |host| Ok(host.likely_stages(&maps))).await?;
        writable.extend(self.survey.iter().flat_map(|survey| self.host.stages(&survey.plan.far.files)));
        writable.sort();
        writable.dedup();
        let started = Instant::now();
        let login = self.destination.connect(self.context, &self.host, &self.settings.guest, writable);
        // During an outage, the kernel's own attempts to connect become too rare. A slow first login may mean that the user
        // types a password.
        let is_typing = output::is_interactive() && self.login_time > TYPING_TIME;
        let limit = if self.logins == 1 || is_typing {
            Duration::MAX
        } else if procedure.is_handing_over() {
            CONNECT_TIMEOUT + 2 * self.login_time
        } else {
            LOGIN_TIMEOUT + self.login_time
        };
        let timed_out = || {
            CliError::new(
                Code::Unreachable,
                format!("cannot log in to {}: it does not answer", self.settings.far.host),
            )
        };
        let connection = tokio::time::timeout(limit, login)
            .await
            .unwrap_or_else(|_| Err(timed_out()))
            .map_err(Setback::Lost)?;
        if self.logins == 1 {
            self.login_time = started.elapsed();
        }
        let Settings { guest, near_host, patience_ms, .. } = self.settings.clone();
        let open = Request::Open { guest, near_host, sockets: connection.sockets.clone(), patience_ms };
        self.connection = Some(connection);
        self.ask(open, procedure).await
    }

    async fn disconnect(&mut self) {
        if let Some(Connection { pair, .. }) = self.connection.take() {
            pair.close().await;
        }
    }

    async fn ask(&mut self, request: Request, procedure: &Procedure) -> Result<Input, Setback> {
        let resumes = matches!(&request, Request::Act(actions) if actions.contains(&Action::Run));
        let view = tokio::select! {
            view = self.connection().ask(request) => view?,
            // The guest may be paused, so the command does not wait for the link's own limit.
            setback = self.connection().silence(), if procedure.is_handing_over() => return Err(setback),
        };
        if resumes && let Some(paused_at) = self.migration.paused_at.take() {
            self.measured.downtime = Some(paused_at.elapsed());
        }
        self.far = view.clone();
        Ok(Input::Viewed(End::Far, Box::new(view)))
    }

    async fn check(&mut self) -> Result<Input, Setback> {
        let (settings, maps, far) = (self.settings.clone(), self.options.map.clone(), self.far.clone());
        let mut survey = self.blocking(move |host| host.survey(&settings, &maps, &far)).await?;
        // With `--all`, a map may be meant for another guest.
        if let (Some(path), Selection::One) = (survey.unused_maps.first(), self.selection) {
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
        start_hook::note_confirmed(&self.settings.guest).map_err(Setback::Failed)?;
        survey.remove_markers();
        let plan = self.survey.insert(survey).plan.clone();
        let is_writable = |stage: &String| self.connection().writable.contains(stage);
        if !self.settings.is_dry_run && !self.host.stages(&plan.far.files).iter().all(is_writable) {
            // The next login names the stages of this plan.
            return Err(Setback::interrupted(""));
        }
        Ok(Input::Checked(Box::new(plan)))
    }

    async fn send(&mut self, procedure: &Procedure) -> Result<Input, Setback> {
        for index in 0..procedure.plan().near.files.len() {
            let sent = self.send_file(procedure.plan(), index).await;
            if matches!(sent, Err(Setback::Failed(_))) {
                // A read fails if the backup has ended, or if a guest that was shut off is writing.
                let unchanged = self.require_unchanged(procedure).await;
                self.blocking(Host::stop_backup).await?;
                unchanged?;
            }
            sent?;
        }
        Ok(Input::Done)
    }

    async fn send_file(&mut self, plan: &Plan, index: usize) -> Result<(), Setback> {
        let (far, whole_plan) = (&plan.far.files[index], plan.clone());
        let file = self.blocking(move |host| host.transfer(&whole_plan, index)).await?;
        let mut sent_bytes = 0;
        let sending = async {
            if let Some(form) = file.stage {
                self.connection().ask(Request::Act(vec![Action::PrepareStage(far.clone(), form)])).await?;
            }
            let show = |transfer: &dwcp_api::Transfer| {
                let counts = &transfer.counts;
                sent_bytes = counts.bytes_wire;
                self.progress.show(
                    Some(&far.target),
                    counts.bytes_done,
                    counts.bytes_total,
                    transfer.eta_seconds,
                );
            };
            self.connection().send(&file.source, file.export, &file.destination, show).await
        };
        let sent = tokio::select! {
            sent = sending => sent,
            setback = self.cancelled() => Err(setback),
        };
        self.measured.disk_bytes += sent_bytes;
        sent.map(drop)
    }

    async fn migrate(&mut self, procedure: &Procedure) -> Result<Input, Setback> {
        let connection = self.connection();
        let (plan, maps, sockets) =
            (procedure.plan().clone(), self.options.map.clone(), connection.sockets.clone());
        let commands = self
            .blocking(move |host| libvirt::migration::Migration::new(host, &plan, &maps, &sockets))
            .await?;
        self.migration.paused_at.set(None);
        let check = self.require_unchanged(procedure);
        let result = tokio::select! {
            result = migration::run(commands, connection, self.progress, &self.migration, check) => result,
            setback = connection.silence() => Err(setback),
            error = connection.pair.lost() => Err(Setback::Lost(error)),
            setback = self.cancelled() => Err(setback),
        };
        if result.is_err() && self.migration.paused_at.get().is_none() {
            // The migration may still succeed, and the guest may be paused from now on.
            self.migration.paused_at.set(Some(Instant::now()));
        }
        result.map(|()| Input::Done)
    }

    /// Closing the connection is the way to stop a transfer.
    async fn cancelled(&self) -> Setback {
        // The sender outlives every step.
        drop(self.is_cancelled.clone().wait_for(|is_cancelled| *is_cancelled).await);
        Setback::interrupted("")
    }
}

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);
/// The kernel sends a SYN after 0, 1 and 3 s, and then waits 4 s.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
const TYPING_TIME: Duration = Duration::from_secs(3);
