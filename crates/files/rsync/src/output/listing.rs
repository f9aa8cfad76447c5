//! `dwcp ls` and `dwcp sync --list-only`. They are dry runs that read from the remote end, so they need only read access there.
use std::collections::HashMap;
use std::ffi::OsString;

use dwcp_api::{DetailedReport, ItemKind, PathText, RemarkKind, ReportItem, Safeguards};

use super::console::Console;
use super::follow::{Ended, Following};
use super::format::{Notation, modification_time, permissions};
use super::outcome::Printer;
use super::peer_choice::configured_peer;
use super::places::{Operands, Place};
use super::route::RouteRequest;
use super::{failures, items, many_sources};
use crate::arguments::Ls;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::rsync_options::{Opt, Settings};

pub(crate) async fn ls(context: &Context, arguments: &Ls) -> Result<Code, CliError> {
    let Place { host, path } = Place::parse(&arguments.place)?;
    if host.is_none() {
        return Err(CliError::usage(format!(
            "'{}' names no host",
            plain(&arguments.place.to_string_lossy())
        ))
        .with_hint("write PEER: for its exports, or PEER:EXPORT/PATH; `dwcp peers` lists the peers"));
    }
    let settings = &arguments.rsync.0.clone().with(&LISTING);
    let (peer, mut resolved) =
        (configured_peer(context, settings, host.as_ref()).await?, settings.resolve()?);
    let lists_exports = peer.is_some() && path.is_empty();
    resolved.set(Opt::List, true);
    resolved.set(Opt::ListExports, lists_exports);
    let source = if lists_exports { b"/".to_vec() } else { path };
    // A listing does not look at its destination.
    let operands = Operands { host, is_pull: true, sources: vec![source], destination: b"/".to_vec() };
    let (route, mut request) = RouteRequest { operands, peer, settings, resolved }.open(context).await?;
    let mut ended = many_sources::run(&route, &request, Following::default()).await?;
    let listed = ended.report.as_ref().map_or(&[][..], |report| &report.items);
    if let ([directory], [source]) = (listed, &request.sources[..])
        && directory.kind == ItemKind::Directory
        && directory.path.as_bytes() != b"."
        && !lists_exports
        && let Ok(contents) = PathText::new([source.as_bytes(), b"/"].concat())
    {
        request.sources = vec![contents];
        ended = many_sources::run(&route, &request, Following::default()).await?;
    }
    route.close().await;
    print(context, ended, |item| match lists_exports {
        true => Some(format!("{:<11}{}", access(item.mode), items::escaped(&item.path))),
        false => {
            let line = format!(
                "{}{}{}",
                columns(item, type_letter(item, None), &format!("{:>15}", Notation::GROUPED.size(item.size))),
                items::path(item),
                items::link(item)
            );
            Some(line).filter(|_| item.path.as_bytes() != b".")
        }
    })
}

/// Lists the sources of `dwcp sync`. A destination is ignored, as in rsync.
pub(super) async fn list_only(
    context: &Context,
    typed: &Settings,
    places: &[OsString],
) -> Result<Code, CliError> {
    let sources = places.split_last().map_or(places, |(_, rest)| if rest.is_empty() { places } else { rest });
    // A listing does not look at its destination.
    let mut operands = Operands::parse(&[sources, &["/".into()]].concat())?;
    super::old_args::apply(typed, &mut operands)?;
    let mut settings = typed.clone().with(&LISTING);
    settings.remote_list = super::remote_list::read(context, typed, operands.host.as_ref()).await?;
    let settings = &settings;
    let peer = configured_peer(context, settings, operands.host.as_ref()).await?;
    let mut resolved = settings.resolve()?;
    // The receiver must not examine or refuse anything because of the options that describe the destination.
    resolved.safeguards = Safeguards::default();
    resolved.sync.link_dest.clear();
    resolved.sync.temp_dir = None;
    WRITING.iter().for_each(|flag| resolved.set(*flag, false));
    resolved.set(Opt::List, true);
    let mut printer = Printer::new(typed, context.verbosity, operands.flow())?;
    let plan = RouteRequest { operands, peer, settings, resolved };
    let (route, request) = plan.open(context).await?;
    let mut ended = many_sources::run(&route, &request, Following::default()).await?;
    route.close().await;
    let code = failures::exit_code(&ended);
    if context.json {
        let with_code = |failure| if code == Code::Ok { failure } else { CliError { code, ..failure } };
        return print(context, ended, |_| None).map(|_| code).map_err(with_code);
    }
    failures::of(&ended.transfer).iter().for_each(|failure| failure.print(code));
    let Some(report) = &mut ended.report else { return Ok(code) };
    // A caller would take a part of the list for all of it.
    if report.summary.map_or(code == Code::Ok, |summary| summary.truncated) {
        return Err(CliError::new(Code::SyncPartial, TOO_LONG));
    }
    items::arrange(&mut report.items);
    printer.print_heading(context, b"")?;
    Console::new(settings)?.print(context, &listing(report, typed))?;
    // A listing is a dry run only for the nodes.
    ended.transfer.options.dry_run = typed.has(Opt::DryRun);
    if crate::multicall::is_rsync() {
        printer.print_totals(context, &ended)?;
    }
    Ok(code)
}

/// The lines of `--list-only`.
fn listing(report: &DetailedReport, settings: &Settings) -> String {
    let remarks: HashMap<_, _> = report.remarks.iter().map(|remark| (&remark.path, remark.kind)).collect();
    let notation = Notation::of(settings);
    let width = if notation == Notation::PLAIN { 11 } else { 14 };
    let line = |item: &ReportItem| {
        let letter = type_letter(item, remarks.get(&item.path).copied());
        let size = format!("{:>width$}", notation.size(item.size));
        let link = if settings.has(Opt::Links) { items::link(item) } else { String::new() };
        format!("{}{}{link}\n", columns(item, letter, &size), items::escaped(&item.path))
    };
    report.items.iter().map(line).collect()
}

fn access(mode: u32) -> &'static str {
    match mode {
        0o400 => "read",
        0o200 => "write",
        _ => "read-write",
    }
}

/// The columns before the name in a listing.
fn columns(item: &ReportItem, letter: char, size: &str) -> String {
    format!("{letter}{} {size} {} ", permissions(item.mode), modification_time(item))
}

/// The letter of ls(1), or that of `-i` if there is no remark with the exact type.
fn type_letter(item: &ReportItem, remark: Option<RemarkKind>) -> char {
    match (item.kind, remark) {
        (ItemKind::File, _) => '-',
        (ItemKind::Directory, _) => 'd',
        (ItemKind::Symlink, _) => 'l',
        (_, Some(RemarkKind::Fifo)) => 'p',
        (_, Some(RemarkKind::Socket)) => 's',
        (_, Some(RemarkKind::CharacterDevice)) => 'c',
        (_, Some(RemarkKind::BlockDevice)) => 'b',
        (ItemKind::Device, _) => 'D',
        (ItemKind::Special, _) => 'S',
    }
}

/// Prints the failures and a line for each item.
fn print(
    context: &Context,
    ended: Ended,
    line: impl Fn(&ReportItem) -> Option<String>,
) -> Result<Code, CliError> {
    let Ended { transfer, report } = ended;
    let failures = failures::of(&transfer);
    let is_complete = |report: &DetailedReport| report.summary.is_some_and(|summary| !summary.truncated);
    let Some(mut report) =
        report.filter(|report| is_complete(report) && (failures.is_empty() || !report.items.is_empty()))
    else {
        let reason = transfer.error.as_deref().map_or_else(|| TOO_LONG.to_owned(), plain);
        return Err(CliError::new(Code::Partial, reason));
    };
    failures.iter().for_each(|failure| failure.print(Code::Partial));
    items::arrange(&mut report.items);
    if context.json {
        output::json(&report)?;
    } else {
        output::result(&report.items.iter().filter_map(line).map(|line| line + "\n").collect::<String>())?;
    }
    Ok(if failures.is_empty() { Code::Ok } else { Code::Partial })
}

const TOO_LONG: &str = "the result exceeds 256 MiB, or the state directory is full; name a subdirectory";
const LISTING: [Opt; 5] = [Opt::DryRun, Opt::Dirs, Opt::Links, Opt::Devices, Opt::Specials];
const WRITING: &[Opt] = &[
    Opt::Delete,
    Opt::HardLinks,
    Opt::CompareDest,
    Opt::CopyDest,
    Opt::Backup,
    Opt::DeleteExcluded,
    Opt::DeleteMissing,
    Opt::RemoveSourceFiles,
];
