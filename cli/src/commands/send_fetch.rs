//! `dwcp send` and `dwcp fetch`: build the request from the arguments, create the transfer and follow it.
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use dwcp_abi::wire::JOB_SOURCES_MAX;
use dwcp_api::{
    Direction, PathText, Problem, STREAM_PATH, SafeguardedRequest, SyncExtraFlag, SyncFlag, TransferId,
};
use dwcp_rsync::{Flow, Origin, Printer, ResolvedOptions};

use super::stream::{self, Source};
use super::{proofs, strict_deadline};
use crate::arguments::{Fetch, Job, Send};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::remote_path::{Remote, local};
use crate::view::DataplaneView;
use crate::{deadline, output, progress, submission, sync};

pub(super) async fn send(context: &Context, arguments: &Send) -> Result<Code, CliError> {
    let mut request = send_request(arguments)?;
    let proof = if request.options.dry_run { None } else { arguments.proof.as_deref() };
    if let Some(directory) = proof {
        if is_stream(&request) {
            return Err(CliError::usage("--proof does not apply to a stream")
                .with_hint("write the data to a file first"));
        }
        proofs::check_unused(directory)?;
        request.sync.extra_flags.insert(SyncExtraFlag::Proof);
    }
    context.explain_limit(&arguments.job.bwlimit);
    if !is_stream(&request) {
        return start(context, request, &arguments.job, proof).await;
    }
    let (request, _) = request.into_parts();
    refuse_deadline(&arguments.job)?;
    let places = arguments.places();
    let source = match arguments.program().split_first() {
        Some((program, arguments)) => Some(Source::Program(program, arguments)),
        None => places.first().map(|place| Source::Place(place)),
    };
    stream::run(context, &request, &arguments.job, source).await
}

pub(super) async fn fetch(context: &Context, arguments: &Fetch) -> Result<Code, CliError> {
    if super::fleet::placement::is_dataset(arguments) {
        return super::fleet::placement::fetch(context, arguments).await;
    }
    if arguments.max_wait.is_some() {
        return Err(CliError::usage("--max-wait applies only to a data set: omit it, or use --detach"));
    }
    let request = fetch_request(arguments)?;
    if let Some(destination) = arguments.places.last().filter(|place| Remote::parse(place).is_ok()) {
        let shown = output::plain(&destination.to_string_lossy());
        context
            .note(&format!("dwcp: note: '{shown}' is a local name here; `dwcp copy` copies between members"));
    }
    context.explain_limit(&arguments.job.bwlimit);
    if is_stream(&request) {
        refuse_deadline(&arguments.job)?;
        return stream::run(context, &request.into_parts().0, &arguments.job, None).await;
    }
    start(context, request, &arguments.job, None).await
}

fn refuse_deadline(job: &Job) -> Result<(), CliError> {
    if job.by.is_some() || job.following.strict_deadline {
        return Err(CliError::usage("--by does not apply to a stream, because its size is not known")
            .with_hint("use --priority high, or write the data to a file first"));
    }
    Ok(())
}

fn is_stream(request: &SafeguardedRequest) -> bool {
    dwcp_api::is_stream(request.direction, &request.sources, &request.destination)
}

fn send_request(arguments: &Send) -> Result<SafeguardedRequest, CliError> {
    let places = arguments.places();
    let (sources, destination) = split(&places, "SRC and PEER:DEST")?;
    let remote = Remote::parse(destination).map_err(|failure| {
        // If a source names a peer, the user probably meant `fetch`.
        match sources.iter().any(|source| Remote::parse(source).is_ok()) {
            true if arguments.has_rest() => failure.with_hint(PROGRAM_ALONE),
            true => failure.with_hint("to get data from a peer use `dwcp fetch PEER:SRC DEST`"),
            false => failure,
        }
    })?;
    let mut resolved = resolve(&arguments.job)?;
    resolved.refuse_home(&remote.peer)?;
    let (sources, destination) = match sources {
        [source] if stream::is_read_here(source, &resolved.options) => {
            (vec![PathText::stream()], stream::destination(source, remote.path)?)
        }
        _ => {
            if let Some(stream) = sources.iter().find(|source| stream::is_open_here(source)) {
                return Err(not_alone(stream));
            }
            let typed = sources.iter().map(|source| source.as_bytes().to_vec()).collect();
            let selected = resolved.select(typed, Origin::FileSystem)?;
            let sources: Result<Vec<_>, _> =
                selected.iter().map(|source| local(OsStr::from_bytes(source))).collect();
            (sources?, remote.path)
        }
    };
    check_paths(&resolved, Direction::Send, &sources, &destination)?;
    resolved.request(Direction::Send, remote.peer, sources, destination)
}

fn not_alone(stream: &OsStr) -> CliError {
    let hint = if stream == STREAM_PATH {
        "send it with a separate command; write ./- for a file named -"
    } else {
        "send each pipe with a separate command"
    };
    CliError::usage(format!("{} cannot be combined with other sources", stream::shown(stream)))
        .with_hint(hint)
}

fn fetch_request(arguments: &Fetch) -> Result<SafeguardedRequest, CliError> {
    let (sources, destination) = split(&arguments.places, "PEER:SRC and DEST")?;
    let remotes: Result<Vec<_>, _> = sources.iter().map(|source| Remote::parse(source)).collect();
    let remotes = remotes.map_err(|failure| match Remote::parse(destination) {
        Ok(_) => failure.with_hint("to send data to a peer use `dwcp send SRC PEER:DEST`"),
        Err(_) => failure,
    })?;
    let peer = remotes.first().map(|remote| remote.peer.clone()).unwrap_or_default();
    if let Some(other) = remotes.iter().find(|remote| remote.peer != peer) {
        return Err(CliError::usage(format!(
            "the sources belong to two peers, '{peer}' and '{}'",
            other.peer
        ))
        .with_hint("fetch from each peer with a separate command"));
    }
    let mut resolved = resolve(&arguments.job)?;
    let typed = remotes.iter().map(|remote| remote.path.as_bytes().to_vec()).collect();
    let sources: Result<Vec<_>, _> =
        resolved.select(typed, Origin::Export)?.into_iter().map(PathText::new).collect();
    let sources = sources.map_err(|error| CliError::usage(error.to_string()))?;
    let destination = if destination == STREAM_PATH { PathText::stream() } else { local(destination)? };
    check_paths(&resolved, Direction::Fetch, &sources, &destination)?;
    resolved.request(Direction::Fetch, peer, sources, destination)
}

/// Splits the operands into the sources and the destination, which is last.
fn split<'a>(places: &'a [OsString], wanted: &str) -> Result<(&'a [OsString], &'a OsString), CliError> {
    match places.split_last() {
        Some((destination, sources)) if !sources.is_empty() => Ok((sources, destination)),
        _ => Err(CliError::usage(format!("both {wanted} are needed"))),
    }
}

fn check_paths(
    resolved: &ResolvedOptions,
    direction: Direction,
    sources: &[PathText],
    destination: &PathText,
) -> Result<(), CliError> {
    let count = sources.len();
    if count > JOB_SOURCES_MAX {
        return Err(CliError::usage(format!(
            "{count} sources exceed the limit of {JOB_SOURCES_MAX} per transfer"
        ))
        .with_hint("specify their directory, or list them with --files-from"));
    }
    if dwcp_api::is_stream(direction, sources, destination) && !resolved.safeguards.is_empty() {
        return Err(CliError::usage("--max-delete and --backup-dir do not apply to a stream: omit them"));
    }
    Ok(())
}

fn resolve(job: &Job) -> Result<ResolvedOptions, CliError> {
    let mut resolved = job.rsync.resolve()?;
    resolved.options.streams = job.streams.unwrap_or(0);
    resolved.options.priority = job.priority;
    resolved.options.bandwidth_limit.clone_from(&job.bwlimit);
    Ok(resolved)
}

/// `proof` is the directory for the transfer's proof of delivery.
async fn start(
    context: &Context,
    mut request: SafeguardedRequest,
    job: &Job,
    proof: Option<&Path>,
) -> Result<Code, CliError> {
    strict_deadline::check_options(job, request.options.dry_run)?;
    request.deadline = job.by.map(|at| at.to_string());
    let client = context.client()?;
    let (paths, safeguards) = request.clone().into_parts();
    DataplaneView::open(context).check(&paths, safeguards.backup_dir.as_ref().map(PathText::as_path))?;
    let flow = if request.direction == Direction::Send { Flow::Push } else { Flow::Pull };
    let printer = job.rsync.printer(context.rsync_verbosity(), flow)?;
    let key = job.idempotency_key.as_deref();
    let created = submission::create_transfer(&client, &request, key, context.return_timeout()).await;
    let mut transfer = created.map_err(creation_error)?;
    if job.following.strict_deadline {
        transfer = strict_deadline::cancel_if_infeasible(&context.polling(&client), transfer).await?;
    }
    if let Some(deadline) = &transfer.deadline {
        context.note(&format!("deadline {}", deadline::describe(deadline)));
    }
    let id = transfer.id;
    if !job.detach {
        let code = follow(context, &request, id, job, &printer).await?;
        if let Some(directory) = proof.filter(|_| matches!(code, Code::Ok | Code::Partial)) {
            proofs::export_sent(context, id, code, directory).await?;
        }
        return Ok(code);
    }
    if context.json {
        output::json(&transfer)?;
    } else {
        output::result(&format!("{id}\n"))?;
    }
    context
        .note(&format!("transfer {id} continues in the daemon; follow it with `dwcp transfers follow {id}`"));
    if let Some(directory) = proof {
        let directory = output::quoted(&directory.to_string_lossy());
        context.note(&format!("after its end, run `dwcp proofs export {id} --into {directory}`"));
    }
    Ok(Code::Ok)
}

/// Follows a transfer, and prints its report if it has one.
async fn follow(
    context: &Context,
    request: &SafeguardedRequest,
    id: TransferId,
    job: &Job,
    printer: &Printer,
) -> Result<Code, CliError> {
    let client = context.polling(&context.client()?);
    let code = progress::run_with_quote(context, id, job.following, strict_deadline::quoted(request)).await?;
    if request.sync.has(SyncFlag::Report) && matches!(code, Code::Ok | Code::Partial | Code::General) {
        let transfer = client.transfer(id).await.map_err(|error| progress::unreported(id, error))?;
        let report =
            async { client.detailed_report(id).await.map_err(|error| progress::unreported(id, error)) };
        printer.print_report(&mut sync::with_report(transfer, request, report).await?)?;
    }
    Ok(code)
}

/// Adds a hint if the peer is unknown.
fn creation_error(failure: CliError) -> CliError {
    if failure.kind.as_deref() == Some(Problem::UNKNOWN_PEER) {
        return failure.with_hint("`dwcp sync` reaches a host that is not a peer over ssh");
    }
    failure
}

const PROGRAM_ALONE: &str = "to send a program's output use `dwcp send - PEER:DEST -- PROGRAM`";

#[cfg(test)]
mod tests {
    use clap::Parser;
    use dwcp_api::{Filter, TransferRequest};

    use super::*;
    use crate::arguments::{Cli, Command};

    fn request(arguments: &[&str]) -> Result<TransferRequest, CliError> {
        let request = match Cli::try_parse_from(arguments).unwrap().command {
            Command::Send(send) => send_request(&send),
            Command::Fetch(fetch) => fetch_request(&fetch),
            _ => panic!("neither send nor fetch"),
        };
        Ok(request?.into_parts().0)
    }

    #[test]
    fn a_fetch_has_one_peer() {
        let request_of_one = request(&["dwcp", "fetch", "berlin:a", "berlin:/b", "/c"]).unwrap();
        assert_eq!(request_of_one.peer, "berlin");
        assert_eq!(request_of_one.sources.len(), 2);
        assert_eq!(request_of_one.destination.as_bytes(), b"/c");
        let failure = request(&["dwcp", "fetch", "berlin:a", "oslo:b", "/c"]).unwrap_err();
        assert!(failure.message.contains("'berlin' and 'oslo'"));
    }

    #[test]
    fn swapped_operands_suggest_the_other_command() {
        let failure = request(&["dwcp", "send", "berlin:/a", "/b"]).unwrap_err();
        assert!(failure.hint.unwrap().contains("dwcp fetch"));
        let failure = request(&["dwcp", "fetch", "/a", "berlin:/b"]).unwrap_err();
        assert!(failure.hint.unwrap().contains("dwcp send"));
    }

    #[test]
    fn a_dash_is_a_stream_and_alone() {
        let sent = request(&["dwcp", "send", "-", "berlin:in/dump"]).unwrap();
        assert!(sent.is_stream() && sent.sources == [PathText::stream()]);
        assert!(request(&["dwcp", "fetch", "berlin:in/dump", "-"]).unwrap().is_stream());
        assert!(!request(&["dwcp", "send", "./-", "berlin:in/dump"]).unwrap().is_stream());
        assert_eq!(request(&["dwcp", "send", "-", "/a", "berlin:in/"]).unwrap_err().code, Code::Usage);
    }

    #[test]
    fn a_program_takes_the_place_of_the_only_source() {
        let sent = request(&["dwcp", "send", "-", "berlin:in/dump", "--", "pg_dump", "shop"]).unwrap();
        assert!(sent.is_stream() && sent.destination.as_bytes() == b"in/dump");
        let failure = request(&["dwcp", "send", "/a", "berlin:in/", "--", "pg_dump", "shop"]).unwrap_err();
        assert_eq!(failure.hint.as_deref(), Some(PROGRAM_ALONE));
    }

    /// Names such as `/dev/stdin` would refer to the daemon's descriptors if the daemon opened them.
    #[test]
    fn an_open_descriptor_is_a_stream_and_the_only_source() {
        for source in ["/dev/stdin", "/dev/fd/63", "/proc/self/fd/0"] {
            let sent = request(&["dwcp", "send", source, "berlin:in/dump"]).unwrap();
            assert_eq!(sent.sources, [PathText::stream()], "{source}");
        }
        assert!(!request(&["dwcp", "send", "/dev/fd/", "berlin:in/dump"]).unwrap().is_stream());
        let failure = request(&["dwcp", "send", "/dev/fd/63", "/dev/fd/62", "berlin:in/"]).unwrap_err();
        assert_eq!(failure.message, "/dev/fd/63 cannot be combined with other sources");
        assert_eq!(failure.hint.unwrap(), "send each pipe with a separate command");
    }

    #[test]
    fn a_pipe_is_read_unless_specials_is_set() {
        let directory = tempfile::tempdir().unwrap();
        let pipe = directory.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRUSR).unwrap();
        let pipe = pipe.to_str().unwrap();
        assert!(request(&["dwcp", "send", pipe, "berlin:in/"]).unwrap().is_stream());
        assert!(!request(&["dwcp", "send", "--specials", pipe, "berlin:in/"]).unwrap().is_stream());
    }

    #[test]
    fn filters_keep_the_order_of_the_command_line() {
        let line =
            ["dwcp", "send", "--exclude", "*.o", "--include=/keep/", "/a", "--exclude", "*", "berlin:x"];
        let pattern = |text: &str| PathText::new(text).unwrap();
        let (objects, keep, all) = (pattern("*.o"), pattern("/keep/"), pattern("*"));
        assert_eq!(
            request(&line).unwrap().options.filters,
            [Filter::Exclude(objects), Filter::Include(keep), Filter::Exclude(all)]
        );
    }

    #[test]
    fn only_options_beyond_the_released_ones_need_a_newer_peer() {
        let sync = |flags: &str| {
            let line = format!("dwcp send {flags} /a berlin:x");
            let cli = Cli::try_parse_from(line.split(' ')).unwrap();
            let Command::Send(send) = cli.command else { panic!("not a send") };
            send_request(&send).unwrap().sync
        };
        assert!(
            sync("-avzrltpP --partial --delete-after --backup-dir=old -b --exclude=*.o --mkpath").is_empty()
        );
        assert_eq!(sync(&["--exclude=*.o"; 300].join(" ")).rules.len(), 300);
        assert_eq!(Vec::from_iter(sync("-a --no-t --no-perms -p").flags), [SyncFlag::NoTimes]);
    }

    #[test]
    fn a_peer_has_no_home_directory() {
        for option in ["--backup-dir=~/x", "--link-dest=~ada"] {
            let failure = request(&["dwcp", "send", option, "/a", "berlin:x"]).unwrap_err();
            assert!(failure.message.contains("has no home directories"), "{option}");
        }
        assert!(request(&["dwcp", "send", "--backup-dir=./~", "/a", "berlin:x"]).is_ok());
    }

    #[test]
    fn sources_have_a_bound() {
        let names: Vec<String> = (0..=JOB_SOURCES_MAX).map(|number| format!("f{number}")).collect();
        let mut arguments = vec!["dwcp", "send"];
        arguments.extend(names.iter().map(String::as_str));
        arguments.push("berlin:x");
        assert_eq!(request(&arguments).unwrap_err().code, Code::Usage);
    }
}
