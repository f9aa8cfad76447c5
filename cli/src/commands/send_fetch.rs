//! `dwcp send` and `dwcp fetch`: build the request from the arguments, create the transfer and follow it.
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use dwcp_api::client::ClientError;
use dwcp_api::{
    Direction, FILTERS_MAX, PathText, SOURCES_MAX, STREAM_PATH, SafeguardedRequest, Safeguards,
    TransferOptions, TransferRequest,
};

use super::stream::{self, Source};
use crate::arguments::{Fetch, Job, Send};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::remote_path::{Remote, local};
use crate::view::DataplaneView;
use crate::{bwlimit, deadline, output, progress};

pub(super) async fn send(context: &Context, arguments: &Send) -> Result<Code, CliError> {
    let request = send_request(arguments)?;
    let safeguards = safeguards(&request, &arguments.job)?;
    bwlimit::warn_if_unitless(context, &arguments.job.bwlimit);
    if !request.is_stream() {
        let mut request = request.with_safeguards(safeguards);
        if let Some(at) = arguments.by {
            request.deadline = Some(at.to_string());
            request.expected_bytes = deadline::expected_bytes(&request.sources, &request.options);
        }
        return start(context, request, &arguments.job).await;
    }
    if arguments.by.is_some() {
        return Err(CliError::usage("--by does not apply to a stream, because its size is not known")
            .with_hint("use --priority high, or write the data to a file first"));
    }
    let places = arguments.places();
    let source = match arguments.program().split_first() {
        Some((program, arguments)) => Some(Source::Program(program, arguments)),
        None => places.first().map(|place| Source::Place(place)),
    };
    stream::run(context, &request, &arguments.job, source).await
}

pub(super) async fn fetch(context: &Context, arguments: &Fetch) -> Result<Code, CliError> {
    if super::fleet::placement::is_dataset(arguments) {
        return super::fleet::placement::fetch(context, arguments, &options(&arguments.job)).await;
    }
    let request = fetch_request(arguments)?;
    let safeguards = safeguards(&request, &arguments.job)?;
    bwlimit::warn_if_unitless(context, &arguments.job.bwlimit);
    if request.is_stream() {
        return stream::run(context, &request, &arguments.job, None).await;
    }
    start(context, request.with_safeguards(safeguards), &arguments.job).await
}

fn send_request(arguments: &Send) -> Result<TransferRequest, CliError> {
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
    let options = options(&arguments.job);
    let (sources, destination) = match sources {
        [source] if stream::is_read_here(source, &options) => {
            (vec![PathText::stream()], stream::destination(source, remote.path)?)
        }
        _ => {
            if let Some(stream) = sources.iter().find(|source| stream::is_open_here(source)) {
                return Err(not_alone(stream));
            }
            let sources: Result<Vec<_>, _> = sources.iter().map(|source| local(source)).collect();
            (sources?, remote.path)
        }
    };
    checked(TransferRequest { direction: Direction::Send, peer: remote.peer, sources, destination, options })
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

fn fetch_request(arguments: &Fetch) -> Result<TransferRequest, CliError> {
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
    checked(TransferRequest {
        direction: Direction::Fetch,
        peer,
        sources: remotes.into_iter().map(|remote| remote.path).collect(),
        destination: if destination == STREAM_PATH { PathText::stream() } else { local(destination)? },
        options: options(&arguments.job),
    })
}

/// Splits the operands into the sources and the destination, which is last.
fn split<'a>(places: &'a [OsString], wanted: &str) -> Result<(&'a [OsString], &'a OsString), CliError> {
    match places.split_last() {
        Some((destination, sources)) if !sources.is_empty() => Ok((sources, destination)),
        _ => Err(CliError::usage(format!("both {wanted} are needed"))),
    }
}

fn checked(request: TransferRequest) -> Result<TransferRequest, CliError> {
    let count = request.sources.len();
    if count > SOURCES_MAX {
        return Err(CliError::usage(format!(
            "{count} sources exceed the limit of {SOURCES_MAX} per transfer"
        ))
        .with_hint("specify their directory, or split them over several commands"));
    }
    let count = request.options.filters.len();
    if count > FILTERS_MAX {
        let message = format!(
            "{count} --include and --exclude patterns exceed the limit of {FILTERS_MAX} per transfer"
        );
        return Err(CliError::usage(message).with_hint("use fewer, more general patterns"));
    }
    Ok(request)
}

fn options(job: &Job) -> TransferOptions {
    job.keep.apply(TransferOptions {
        streams: job.streams.unwrap_or(0),
        skip_unchanged: job.skip_unchanged,
        checksum: job.checksum,
        delete: job.delete,
        dry_run: job.dry_run,
        one_file_system: job.one_file_system,
        filters: job.filters.0.clone(),
        priority: job.priority,
        bandwidth_limit: job.bwlimit.clone(),
        ..TransferOptions::default()
    })
}

fn safeguards(request: &TransferRequest, job: &Job) -> Result<Safeguards, CliError> {
    if job.backup && job.backup_dir.is_none() {
        return Err(CliError::usage(
            "--backup needs --backup-dir: backups with a suffix such as ~ are not supported",
        )
        .with_hint("add a directory for them, such as --backup-dir=../old"));
    }
    let backup_dir = job.backup_dir.as_ref().map(|path| PathText::new(path.as_bytes())).transpose();
    let mut safeguards = Safeguards::default();
    safeguards.backup_dir = backup_dir.map_err(|error| CliError::usage(format!("--backup-dir: {error}")))?;
    safeguards.max_delete = job.max_delete;
    if request.is_stream() && !safeguards.is_empty() {
        return Err(CliError::usage("--max-delete and --backup-dir do not apply to a stream: omit them"));
    }
    Ok(safeguards)
}

async fn start(context: &Context, request: SafeguardedRequest, job: &Job) -> Result<Code, CliError> {
    let client = context.client()?;
    let (paths, safeguards) = request.clone().into_parts();
    DataplaneView::open(context).check(&paths, safeguards.backup_dir.as_ref().map(PathText::as_path))?;
    let created = client.create_safeguarded_transfer(&request, job.idempotency_key.as_deref()).await;
    let transfer = created.map_err(uncertain)?;
    if let Some(deadline) = &transfer.deadline {
        context.note(&format!("deadline {}", deadline::describe(deadline)));
    }
    if !job.detach {
        return progress::run(context, client, transfer.id, job.following, progress::Owner::Daemon).await;
    }
    let id = transfer.id;
    if context.json {
        output::json(&transfer)?;
    } else {
        output::result(&format!("{id}\n"))?;
    }
    context
        .note(&format!("transfer {id} continues in the daemon; follow it with `dwcp transfers follow {id}`"));
    Ok(Code::Ok)
}

/// Adds a hint if there was no response, because the daemon may still have created the transfer.
fn uncertain(error: ClientError) -> CliError {
    let is_uncertain = matches!(error, ClientError::Timeout { .. } | ClientError::Lost(_));
    let failure = CliError::from(error);
    if is_uncertain {
        return failure.with_hint("the transfer may have been created anyway: check with `dwcp transfers`");
    }
    failure
}

const PROGRAM_ALONE: &str = "to send a program's output use `dwcp send - PEER:DEST -- PROGRAM`";

#[cfg(test)]
mod tests {
    use clap::Parser;
    use dwcp_api::Filter;

    use super::*;
    use crate::arguments::{Cli, Command};

    fn request(arguments: &[&str]) -> Result<TransferRequest, CliError> {
        match Cli::try_parse_from(arguments).unwrap().command {
            Command::Send(send) => send_request(&send),
            Command::Fetch(fetch) => fetch_request(&fetch),
            _ => panic!("neither send nor fetch"),
        }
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
    fn too_many_patterns_are_refused_with_their_count_and_the_limit() {
        let pattern = dwcp_api::Filter::Exclude(PathText::new("*.o").unwrap());
        let options = TransferOptions { filters: vec![pattern; 300], ..TransferOptions::default() };
        let (sources, destination) = (vec![PathText::stream()], PathText::stream());
        let request =
            TransferRequest { direction: Direction::Send, peer: "b".into(), sources, destination, options };
        let message = format!("{:?}", checked(request).unwrap_err());
        assert!(
            message.contains("300 --include and --exclude patterns exceed the limit of 256"),
            "{message}"
        );
    }

    #[test]
    fn sources_have_a_bound() {
        let names: Vec<String> = (0..=SOURCES_MAX).map(|number| format!("f{number}")).collect();
        let mut arguments = vec!["dwcp", "send"];
        arguments.extend(names.iter().map(String::as_str));
        arguments.push("berlin:x");
        assert_eq!(request(&arguments).unwrap_err().code, Code::Usage);
    }
}
