//! `dwcp sync`, which has rsync's command line, defaults, output and exit codes, and its relatives `ls` and `check`.
//! They create ordinary transfers, at the configured node or at a pair of temporary nodes.
mod about;
mod causes;
mod checksums;
mod console;
mod copy_as;
mod diff;
mod failures;
mod far_home;
mod far_paths;
mod far_program;
mod file_selection;
mod follow;
mod format;
mod info;
mod inspect;
mod install;
mod items;
mod live;
mod log_file;
mod many_sources;
mod meter;
mod old_args;
mod outcome;
mod peer_choice;
mod places;
mod remote_list;
mod route;
mod stats;
mod stop_time;
mod warnings;
mod watch;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::FileTypeExt as _;

use dwcp_api::{Direction, SOURCES_MAX, SafeguardedRequest, SyncFlag};
use tokio::time::Instant;

use crate::arguments::Sync;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output;
use crate::rsync_options::{Opt, Settings, bandwidth_limit};
use crate::{older_node, signals};
pub(crate) use diff::check;
use failures::Failure;
pub(crate) use failures::marked;
pub(crate) use follow::Ended;
use follow::Following;
pub(crate) use inspect::ls;
pub(crate) use items::Flow;
pub(crate) use log_file::LogFile;
pub(crate) use outcome::Printer;
use peer_choice::configured_peer;
use places::Operands;
pub(crate) use places::{Origin, Place};
use route::{Route, RouteRequest};
pub(crate) use route::{refuse_home, select};

pub(crate) async fn run(context: &Context, arguments: &Sync) -> Result<Code, CliError> {
    signals::include_hangup();
    match run_command(context, arguments).await {
        // A terminal signals ssh too, and its end may be noticed first.
        Err(failure) => Err(signals::pending().await.map_or(failure, |code| CliError::new(code, ""))),
        result => result,
    }
}

async fn run_command(context: &Context, arguments: &Sync) -> Result<Code, CliError> {
    if let Some(text) = about::text(arguments)? {
        return output::result(&text).map(|()| Code::Ok);
    }
    // Here -v lists the changes, and nothing else.
    let mut context = context.clone();
    context.verbose = false;
    let (context, settings) = (&context, &arguments.rsync.0);
    if arguments.places.len() == 1 || settings.has(Opt::ListOnly) {
        if arguments.watch || arguments.detach {
            return Err(CliError::usage("--watch and --detach need both SRC and DEST, and do not list"));
        }
        return inspect::list_only(context, settings, &arguments.places).await;
    }
    let mut operands = Operands::parse(&arguments.places)?;
    old_args::apply(settings, &mut operands)?;
    let stop_at = stop_time::of(settings)?;
    if stop_at.is_some() && (arguments.watch || arguments.detach) {
        return Err(CliError::usage(
            "--stop-after and --stop-at cannot be combined with --watch or --detach",
        ));
    }
    let mut printer = Printer::new(settings, context.verbosity, operands.flow())?;
    let mut settings = settings.clone();
    settings.remote_list = remote_list::read(context, &settings, operands.host.as_ref()).await?;
    let settings = &settings;
    let mut resolved = settings.resolve()?;
    resolved.sync.flags.extend(printer.needs_items().then_some(SyncFlag::Itemize));
    resolved.set(Opt::ItemizeUnchanged, printer.needs_unchanged_items());
    if arguments.watch && operands.is_pull {
        return Err(CliError::usage("--watch needs a local source; run the command on the host that has it"));
    }
    if arguments.watch && operands.sources.len() > SOURCES_MAX {
        return Err(CliError::usage(format!(
            "--watch takes at most {SOURCES_MAX} sources; name their directory"
        )));
    }
    let destination = operands.destination.clone();
    let is_local = operands.host.is_none();
    let local_destination = is_local.then(|| OsString::from_vec(operands.destination.clone()));
    let peer = configured_peer(context, settings, operands.host.as_ref()).await?;
    if arguments.detach && peer.is_none() {
        return Err(CliError::usage("--detach needs a configured peer")
            .with_hint("`dwcp peers` lists the peers; temporary nodes end with the command"));
    }
    resolved.options.streams = arguments.streams.unwrap_or(0);
    resolved.options.priority = arguments.priority;
    resolved.options.bandwidth_limit = bandwidth_limit(&arguments.bwlimit);
    let (route, mut request) = RouteRequest { operands, peer, settings, resolved }.open(context).await?;
    if reads_device(&request) {
        // The time of a device does not show whether its content has changed.
        request.options.skip_unchanged = false;
    }
    if !arguments.detach {
        printer.print_heading(context, &destination)?;
    }
    let result = if arguments.watch {
        request.rescan_interval_seconds = arguments.rescan_interval;
        let log_file = settings.value(Opt::LogFile).map(OsString::from);
        match watch::check(&request, &[("the destination", local_destination), ("--log-file", log_file)]) {
            Err(failure) => Err(failure),
            Ok(()) if arguments.detach => watch::store(route.context(), &request).await,
            Ok(()) => {
                watch::run(&route, request, async |request| {
                    run_once(&route, request, settings, &printer, stop_at).await
                })
                .await
            }
        }
    } else if arguments.detach {
        detach(route.context(), request).await
    } else {
        run_once(&route, request, settings, &printer, stop_at).await
    };
    route.close().await;
    result
}

fn reads_device(request: &SafeguardedRequest) -> bool {
    let is_device = |source: &dwcp_api::PathText| match request.direction {
        Direction::Send => source.as_path().metadata().is_ok_and(|found| found.file_type().is_block_device()),
        Direction::Fetch => source.as_path().starts_with("/dev") && !source.as_path().starts_with("/dev/shm"),
    };
    request.sync.has(SyncFlag::Inplace) && request.sources.iter().any(is_device)
}

async fn detach(context: &Context, request: SafeguardedRequest) -> Result<Code, CliError> {
    let request = &many_sources::shortened(request)?;
    let client = context.client_with_timeout(route::REQUEST_TIMEOUT)?;
    let create = async |request: &_| client.create_safeguarded_transfer(request, None).await;
    let transfer = older_node::submit(request, create).await?;
    if context.json { output::json(&transfer) } else { output::result(&format!("{}\n", transfer.id)) }?;
    Ok(Code::Ok)
}

/// Runs a request to its end and prints the outcome.
async fn run_once(
    route: &Route,
    request: SafeguardedRequest,
    settings: &Settings,
    printer: &Printer,
    stop_at: Option<Instant>,
) -> Result<Code, CliError> {
    let context = route.context();
    let following = Following {
        // A dry run is printed at its end, in order, because it is often compared with another one.
        printer: Some(printer).filter(|_| printer.needs_items() && !request.options.dry_run),
        shows_progress: printer.shows_progress(),
        keeps_partial: settings.has(Opt::Partial),
        stop_at,
    };
    let mut ended = many_sources::run(route, &request, following).await?;
    watch::check_destination(&ended.transfer)?;
    printer.print_report(context, &mut ended)?;
    let mut own_failures = Vec::new();
    if settings.super_user()?.is_required(request.direction) {
        own_failures.extend(failures::lost_owners(&ended.transfer));
    }
    let code = match failures::exit_code(&ended) {
        Code::Ok | Code::Vanished if !own_failures.is_empty() => Code::SyncPartial,
        Code::FileIo if file_selection::has_failed(route, &request, &ended.transfer).await? => {
            Code::FileSelection
        }
        code => code,
    };
    printer.log(own_failures.iter().map(|failure| failure.as_rsync(code)));
    let failures = [failures::of(&ended.transfer), own_failures].concat();
    if context.json {
        let Ended { transfer, report } = &ended;
        output::json(&serde_json::json!({"schema": "dwcp.sync/1", "transfer": transfer, "report": report}))?;
        return if code == Code::Ok {
            Ok(code)
        } else {
            let message = Vec::from_iter(failures.iter().map(Failure::as_dwcp)).join("; ");
            Err(CliError::new(code, message).with_cause(failures.first().map(|failure| &failure.cause)))
        };
    }
    warnings::print(route, printer, &ended);
    failures.iter().for_each(|failure| failure.print(code));
    Ok(code)
}
