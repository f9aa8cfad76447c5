//! `dwcp sync`, which has rsync's command line, defaults, output and exit codes, and its relatives `ls` and `check`.
//! They create ordinary transfers, at the configured node or at a pair of temporary nodes.
mod far_paths;
mod follow;
mod inspect;
mod items;
mod outcome;
mod places;
mod route;
mod watch;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::FileTypeExt as _;

use dwcp_api::{Direction, ItemAction, SafeguardedRequest, SyncFlag, TransferOptions};

use crate::arguments::Sync;
use crate::context::Context;
use crate::deletion_limit;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::rsync_options::{Field, Settings, Switch, bandwidth_limit, deletion_pass};
pub(crate) use follow::Ended;
use follow::Following;
pub(crate) use inspect::{check, ls};
pub(crate) use outcome::Printer;
use places::Operands;
pub(crate) use places::Origin;
pub(crate) use route::select;
use route::{Plan, Route, configured_peer};

pub(crate) async fn run(context: &Context, arguments: &Sync) -> Result<Code, CliError> {
    let (settings, operands) = (&arguments.rsync.0, Operands::parse(&arguments.places)?);
    let printer = Printer::new(settings, context.verbose, operands.host.is_some() && !operands.is_pull)?;
    // Here -v lists the changes, and nothing else.
    let mut context = context.clone();
    context.verbose = false;
    let (context, mut resolved) = (&context, settings.resolve()?);
    resolved.sync.flags.extend(printer.needs_items().then_some(SyncFlag::Itemize));
    if arguments.watch && operands.is_pull {
        return Err(CliError::usage("--watch needs a local source; run the command on the host that has it"));
    }
    let local_destination = operands.host.is_none().then(|| OsString::from_vec(operands.destination.clone()));
    let peer = configured_peer(context, operands.host.as_ref()).await?;
    if arguments.detach && (peer.is_none() || settings.has(Switch::DeleteBefore)) {
        return Err(CliError::usage(
            "--detach needs a configured peer, and cannot be combined with --delete-before",
        )
        .with_hint("`dwcp peers` lists the peers; temporary nodes end with the command"));
    }
    let options = TransferOptions {
        streams: arguments.streams.unwrap_or(0),
        priority: arguments.priority,
        bandwidth_limit: bandwidth_limit(&arguments.bwlimit),
        ..TransferOptions::default()
    };
    let (route, mut request) = Plan { operands, peer, settings, resolved, options }.open(context).await?;
    if reads_device(&request) {
        // The time of a device does not show whether its content has changed.
        request.options.skip_unchanged = false;
    }
    let result = if arguments.watch {
        request.rescan_interval_seconds = arguments.rescan_interval;
        let log_file = settings.value(Field::LogFile).map(OsString::from);
        match watch::check(&request, &[("the destination", local_destination), ("--log-file", log_file)]) {
            Err(failure) => Err(failure),
            Ok(()) if arguments.detach => watch::store(route.context(), &request).await,
            Ok(()) => {
                watch::run(&route, request, async |request| {
                    run_once(&route, request, settings, &printer).await
                })
                .await
            }
        }
    } else if arguments.detach {
        detach(route.context(), &request).await
    } else {
        run_once(&route, request, settings, &printer).await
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

async fn detach(context: &Context, request: &SafeguardedRequest) -> Result<Code, CliError> {
    let transfer = context.client()?.create_safeguarded_transfer(request, None).await?;
    if context.json { output::json(&transfer) } else { output::result(&format!("{}\n", transfer.id)) }?;
    Ok(Code::Ok)
}

/// Runs a request to its end and prints the outcome.
async fn run_once(
    route: &Route,
    mut request: SafeguardedRequest,
    settings: &Settings,
    printer: &Printer,
) -> Result<Code, CliError> {
    let context = route.context();
    let shows_progress = settings.has(Switch::Progress) || settings.shows("progress");
    let following = Following { shows_progress, keeps_partial: settings.has(Switch::Partial) };
    let mut deleted = Vec::new();
    if let Some(pass) = deletion_pass(settings, &request) {
        // The main transfer meets the same failures, and reports them.
        let Ended { transfer, report } = follow::run(route, &pass, Following::default()).await?;
        deletion_limit::deduct(context, &mut request, &transfer);
        deleted.extend(
            report
                .into_iter()
                .flat_map(|report| report.items)
                .filter(|item| item.action == ItemAction::Deleted),
        );
    }
    let mut ended = follow::run(route, &request, following).await?;
    watch::check_destination(&ended.transfer)?;
    ended.report.iter_mut().for_each(|report| report.items.append(&mut deleted));
    printer.print_report(context, &mut ended)?;
    let (code, failures) = (outcome::exit_code(&ended), outcome::failure_lines(&ended.transfer));
    if context.json {
        let Ended { transfer, report } = &ended;
        output::json(&serde_json::json!({"schema": "dwcp.sync/1", "transfer": transfer, "report": report}))?;
        return if code == Code::Ok { Ok(code) } else { Err(CliError::new(code, failures.join("; "))) };
    }
    // Like rsync, a temporary node keeps owners only if it runs as root, and does not mention it otherwise.
    let is_relevant =
        |note: &&String| matches!(route, Route::Configured(_)) || !note.starts_with("owners are not kept");
    ended
        .transfer
        .notes
        .iter()
        .filter(is_relevant)
        .for_each(|note| context.note(&format!("dwcp: note: {}", plain(note))));
    failures.iter().for_each(|failure| output::error(&format!("dwcp: {failure}")));
    Ok(code)
}
