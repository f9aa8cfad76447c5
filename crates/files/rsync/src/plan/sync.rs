//! Plans `dwcp sync`.
use std::ffi::OsString;
use std::fs::File;
use std::os::unix::ffi::OsStringExt as _;
use std::time::Instant;

use dwcp_abi::options::Opt;
use dwcp_api::{SOURCES_MAX, SyncFlag};
use dwcp_terminal::exit::CliError;

use super::job::JobPlan;
use super::list::ListPlan;
use super::places::{Operands, old_args};
use super::request::{ResolvedOptions, bandwidth_limit};
use super::route::{Hosts, RoutePlan, remote_list};
use super::{about, output_settings, stop_time};
use crate::arguments::SyncArguments;
use crate::output::{Owners, Printer, Verbosity};

/// The work that a command line of `dwcp sync` asks for.
pub enum Plan {
    /// Print this text, such as the version.
    Print(String),
    /// List the sources.
    List(Box<ListPlan>),
    /// Transfer the sources to the destination.
    Transfer(Box<TransferPlan>),
}

/// The plan of a transfer or a watch.
pub struct TransferPlan {
    /// The places, the route and the options of the request.
    pub job: JobPlan,
    /// How often the job runs, and whether the command waits for it.
    pub run: Run,
    /// How the command follows each run.
    pub supervision: Supervision,
}

/// How often a job runs, and whether the command waits for it.
pub enum Run {
    /// The command follows one transfer to its end.
    Once,
    /// The configured node runs one transfer without the command.
    Detached,
    /// The command runs a transfer after each change of the sources.
    Watch(WatchPlan),
    /// The configured node stores the watch, and runs it without the command.
    StoredWatch(WatchPlan),
}

/// The settings of `--watch`.
pub struct WatchPlan {
    /// The pause between full comparisons. 0 disables them, and `None` means the default.
    pub rescan_interval_seconds: Option<u32>,
    /// The local paths that the command writes, each with its name in messages. They must be outside the sources.
    pub written: Vec<(&'static str, OsString)>,
    /// The files from which the rules were read.
    pub rule_files: Vec<dwcp_api::RuleFile>,
    /// The command has `--log-file`.
    pub has_log: bool,
}

/// How the command follows a transfer and reports its outcome.
pub struct Supervision {
    /// The output that the options ask for.
    pub printer: Printer,
    /// The treatment of owners that the receiver could not set.
    pub owners: Owners,
    /// An interrupt pauses the transfer of a configured node instead of cancelling it.
    pub keeps_partial: bool,
    /// The transfer is stopped at this time, as by an interrupt.
    pub stop_at: Option<Instant>,
}

impl SyncArguments {
    /// Checks the arguments, reads the lists that they name, and opens the log file.
    pub async fn into_plan(self, verbosity: Verbosity, hosts: &impl Hosts) -> Result<Plan, CliError> {
        if let Some(text) = about::text(&self)? {
            return Ok(Plan::Print(text));
        }
        let is_listing = self.places.len() == 1 || self.rsync.has(Opt::ListOnly);
        if !is_listing {
            let transfer = self.plan_transfer(verbosity, hosts).await?;
            return Ok(Plan::Transfer(Box::new(transfer)));
        }
        if self.watch || self.detach {
            return Err(CliError::usage("--watch and --detach need both SRC and DEST, and do not list"));
        }
        let list = ListPlan::new(&self.rsync.0, &self.places, verbosity, hosts).await?;
        Ok(Plan::List(Box::new(list)))
    }

    async fn plan_transfer(
        &self,
        verbosity: Verbosity,
        hosts: &impl Hosts,
    ) -> Result<TransferPlan, CliError> {
        let parsed = &self.rsync.0;
        let mut operands = Operands::parse(&self.places)?;
        old_args::apply(parsed, &mut operands)?;
        let stop_at = stop_time::of(parsed)?;
        if stop_at.is_some() && (self.watch || self.detach) {
            return Err(CliError::usage(
                "--stop-after and --stop-at cannot be combined with --watch or --detach",
            ));
        }
        let printer = output_settings::printer(parsed, verbosity, operands.flow())?;
        let remote_list = remote_list::read(parsed, operands.host.as_ref(), hosts).await?;
        let resolved = self.request_options(remote_list.as_ref(), &printer)?;
        let run = self.plan_run(&operands)?;
        let route = RoutePlan::choose(parsed, operands.host.as_ref(), hosts).await?;
        if self.detach && !route.is_peer() {
            return Err(CliError::usage("--detach needs a configured peer")
                .with_hint("`dwcp peers` lists the peers; temporary nodes end with the command"));
        }
        let owners = Owners {
            are_required: resolved.super_user.is_required(operands.direction()),
            // Like rsync, a temporary node keeps owners only if it runs as root, and does not mention it otherwise.
            is_loss_expected: !route.is_peer(),
        };
        let supervision = Supervision { printer, owners, keeps_partial: parsed.has(Opt::Partial), stop_at };
        let job = JobPlan::new(parsed, verbosity, operands, route, resolved);
        Ok(TransferPlan { job, run, supervision })
    }

    /// rsync's options, DWCP's own ones, and the flags that make the receiver report what the printer needs.
    fn request_options(
        &self,
        remote_list: Option<&File>,
        printer: &Printer,
    ) -> Result<ResolvedOptions, CliError> {
        let mut resolved = self.rsync.0.resolve(remote_list)?;
        resolved.options.streams = self.streams.unwrap_or(0);
        resolved.options.priority = self.priority;
        resolved.options.bandwidth_limit = bandwidth_limit(&self.bwlimit);
        resolved.sync.flags.extend(printer.needs_items().then_some(SyncFlag::Itemize));
        resolved.set(Opt::ItemizeUnchanged, printer.needs_unchanged_items());
        Ok(resolved)
    }

    fn plan_run(&self, operands: &Operands) -> Result<Run, CliError> {
        if !self.watch {
            return Ok(if self.detach { Run::Detached } else { Run::Once });
        }
        if operands.is_pull {
            return Err(CliError::usage(
                "--watch needs a local source; run the command on the host that has it",
            ));
        }
        if operands.sources.len() > SOURCES_MAX {
            return Err(CliError::usage(format!(
                "--watch takes at most {SOURCES_MAX} sources; name their directory"
            )));
        }
        let mut written = Vec::new();
        if operands.host.is_none() {
            written.push(("the destination", OsString::from_vec(operands.destination.clone())));
        }
        written.extend(self.rsync.0.value(Opt::LogFile).map(|path| ("--log-file", path.to_owned())));
        let watch = WatchPlan {
            rescan_interval_seconds: self.rescan_interval,
            written,
            rule_files: super::request::rule_files::take(),
            has_log: self.rsync.has(Opt::LogFile),
        };
        Ok(if self.detach { Run::StoredWatch(watch) } else { Run::Watch(watch) })
    }
}
