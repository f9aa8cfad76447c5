//! Runs a request whose sources do not fit into one transfer. Neighbouring sources of one directory become that directory
//! with a list of names, which has no such limit. If there are still too many, they are sent in several transfers.
use std::collections::HashSet;

use dwcp_api::{
    Direction, PathText, ReportSummary, SOURCES_MAX, SafeguardedRequest, SyncExtraFlag, SyncFlag,
    TransferState,
};

use super::follow::{self, Ended, Following};
use super::route::Route;
use crate::exit::CliError;

/// Like [`follow::run`], for any number of sources.
pub(super) async fn run(
    route: &Route,
    request: &SafeguardedRequest,
    following: Following<'_>,
) -> Result<Ended, CliError> {
    if fits(&request.sources) {
        return follow::run(route, request, following).await;
    }
    let mut total: Option<Ended> = None;
    let mut deletions_left = request.safeguards.max_delete;
    let mut parts = split(request.clone())?.into_iter().peekable();
    while let Some(mut part) = parts.next() {
        // The receiver's hook must run only if everything has arrived.
        let has_failed = total.as_ref().is_some_and(|earlier| earlier.transfer.state != TransferState::Done);
        let is_intermediate = has_failed || parts.peek().is_some();
        part.sync.extra_flags.extend(is_intermediate.then_some(SyncExtraFlag::Intermediate));
        part.safeguards.max_delete = deletions_left;
        let mut ended = follow::run(route, &part, following).await?;
        let deleted = ended.transfer.changes.as_ref().map_or(u64::MAX, |changes| changes.deleted);
        deletions_left = deletions_left.map(|limit| limit.saturating_sub(deleted));
        // Without a summary, the destination or the connection has failed, and later parts would fail too.
        let can_continue = summary_of(&ended).is_some();
        if let Some(earlier) = total {
            add(&mut ended, earlier);
        }
        total = Some(ended);
        if !can_continue {
            break;
        }
    }
    total.ok_or_else(|| CliError::usage("there is no source"))
}

/// The transfers that together do the work of a request.
pub(super) fn split(mut request: SafeguardedRequest) -> Result<Vec<SafeguardedRequest>, CliError> {
    if fits(&request.sources) {
        return Ok(vec![request]);
    }
    let obstacle = obstacle(&request);
    let is_numerous = request.sources.len() > SOURCES_MAX;
    // A far end serves the directories of its sources only if there are more than the limit.
    let may_name_directories = request.direction == Direction::Send || is_numerous;
    // With -x, the file system of the directory would decide instead of that of each source.
    let may_fold = may_name_directories && !request.options.one_file_system;
    // With a dir-merge rule, the directory's own rule file would apply to the sources.
    let has_merges = request.sync.rule_texts.iter().any(|rule| rule.as_bytes().starts_with(b":"));
    if request.sync.paths.is_empty() && may_fold && !has_merges {
        fold(&mut request);
    }
    match obstacle {
        _ if fits(&request.sources) => Ok(vec![request]),
        // The node knows exactly how long the paths may be.
        Some(_) if !is_numerous => Ok(vec![request]),
        Some(option) => Err(CliError::usage(format!(
            "these sources need several transfers, which {option} does not allow"
        ))
        .with_hint("name a common directory as the source, and list the paths below it with --files-from")),
        None => Ok(parts(request)),
    }
}

fn fits(sources: &[PathText]) -> bool {
    sources.len() <= SOURCES_MAX && sources.iter().map(encoded_bytes).sum::<usize>() <= SOURCE_BYTES_MAX
}

fn encoded_bytes(source: &PathText) -> usize {
    size_of::<u16>() + source.as_bytes().len()
}

/// The option that needs all sources in one transfer, if there is one.
fn obstacle(request: &SafeguardedRequest) -> Option<&'static str> {
    let mut names = HashSet::new();
    let has_own_name = |source| directory_and_name(source).1.is_some_and(|name| names.insert(name));
    // If two transfers can write the same path, the second one takes the first one's file for an old version.
    let may_overlap = !request.sources.iter().all(has_own_name);
    let backs_up = request.sync.has(SyncFlag::Backup) || request.safeguards.backup_dir.is_some();
    let obstacles = [
        (request.options.hard_links, "--hard-links"),
        (may_overlap && request.options.delete, "--delete"),
        (may_overlap && request.sync.has(SyncFlag::RemoveSourceFiles), "--remove-source-files"),
        (may_overlap && backs_up, "--backup"),
        (may_overlap && request.sync.has_extra(SyncExtraFlag::Force), "--force"),
    ];
    obstacles.into_iter().find_map(|(applies, option)| applies.then_some(option))
}

/// A source's directory, and the name under which it arrives. There is no name if its contents are sent.
fn directory_and_name(source: &PathText) -> (&[u8], Option<&[u8]>) {
    let path = source.as_bytes();
    let Some(slash) = path.iter().rposition(|byte| *byte == b'/') else { return (path, Some(path)) };
    match path.split_at(slash + 1) {
        (_, b"" | b"." | b"..") => (path, None),
        (directory, name) => (directory, Some(name)),
    }
}

/// Replaces the sources with directories and lists. Only neighbours are joined, because the order decides between
/// equal names.
fn fold(request: &mut SafeguardedRequest) {
    // The name of a peer's export has no directory.
    if request.sources.iter().any(|source| !source.as_bytes().contains(&b'/')) {
        return;
    }
    let mut directories: Vec<PathText> = Vec::new();
    let mut lists: Vec<Vec<PathText>> = Vec::new();
    for source in &request.sources {
        let (directory, name) = directory_and_name(source);
        if directories.last().is_none_or(|last| last.as_bytes() != directory) {
            // A part of a valid path is valid.
            directories.extend(PathText::new(directory));
            lists.push(Vec::new());
        }
        lists.last_mut().into_iter().for_each(|list| list.extend(PathText::new(name.unwrap_or(b"./"))));
    }
    request.sources = directories;
    request.sync.paths = lists;
}

/// Divides the sources among transfers, in the order in which those must run.
fn parts(mut request: SafeguardedRequest) -> Vec<SafeguardedRequest> {
    let sources = std::mem::take(&mut request.sources);
    let mut lists = std::mem::take(&mut request.sync.paths).into_iter();
    // A part with one file must not take the destination for that file's name.
    if let Ok(directory) = PathText::new([request.destination.as_bytes(), b"/"].concat()) {
        request.destination = directory;
    }
    let mut parts = Vec::new();
    let mut part = request.clone();
    for source in sources {
        part.sources.push(source);
        if part.sources.len() > 1 && !fits(&part.sources) {
            let sources = part.sources.split_off(part.sources.len() - 1);
            parts.push(std::mem::replace(&mut part, request.clone()));
            part.sources = sources;
        }
        part.sync.paths.extend(lists.next());
    }
    parts.push(part);
    // Of two equal names, the one in the first source must stay. It is written last, unless existing files are kept.
    if !request.sync.has(SyncFlag::IgnoreExisting) {
        parts.reverse();
    }
    parts
}

fn summary_of(ended: &Ended) -> Option<ReportSummary> {
    ended.report.as_ref()?.summary
}

/// Adds the results of earlier transfers, which all have a summary, to the latest one.
fn add(latest: &mut Ended, mut earlier: Ended) {
    let summary = summary_of(latest).zip(summary_of(&earlier)).map(|(one, other)| sum(&one, &other));
    if let Some(mut report) = earlier.report {
        report.append(latest.report.take().unwrap_or_default());
        report.summary = summary;
        latest.report = Some(report);
    }
    let (transfer, before) = (&mut latest.transfer, &mut earlier.transfer);
    // Some entries have arrived and some have not, unless all transfers agree.
    if summary.is_some() && transfer.state != before.state {
        transfer.state = TransferState::Partial;
    }
    transfer.failures.append(&mut before.failures);
    transfer.failure_causes.append(&mut before.failure_causes);
    for (note, cause) in before.notes.drain(..).zip(before.note_causes.drain(..)) {
        if !transfer.notes.contains(&note) {
            transfer.notes.push(note);
            transfer.note_causes.push(cause);
        }
    }
    transfer.elapsed_seconds += before.elapsed_seconds;
    if let Some(more) = before.savings {
        let saved = transfer.savings.get_or_insert_default();
        saved.reused_bytes = saved.reused_bytes.saturating_add(more.reused_bytes);
        saved.delta_bytes = saved.delta_bytes.saturating_add(more.delta_bytes);
        saved.compression_bytes = saved.compression_bytes.saturating_add(more.compression_bytes);
    }
    let counts = &mut transfer.counts;
    for (count, more) in [
        (&mut counts.entries_done, before.counts.entries_done),
        (&mut counts.entries_total, before.counts.entries_total),
        (&mut counts.bytes_done, before.counts.bytes_done),
        (&mut counts.bytes_total, before.counts.bytes_total),
        (&mut counts.bytes_moved, before.counts.bytes_moved),
        (&mut counts.bytes_wire, before.counts.bytes_wire),
        (&mut counts.bytes_resent, before.counts.bytes_resent),
        (&mut counts.bytes_resumed, before.counts.bytes_resumed),
        (&mut counts.failures, before.counts.failures),
    ] {
        *count = count.saturating_add(more);
    }
    if let Some((changes, before)) = transfer.changes.as_mut().zip(before.changes.as_mut()) {
        for (count, more) in [
            (&mut changes.created, before.created),
            (&mut changes.replaced, before.replaced),
            (&mut changes.bytes, before.bytes),
            (&mut changes.deleted, before.deleted),
            (&mut changes.metadata, before.metadata),
        ] {
            *count = count.saturating_add(more);
        }
        changes.names.append(&mut before.names);
    }
}

fn sum(one: &ReportSummary, other: &ReportSummary) -> ReportSummary {
    ReportSummary {
        files: one.files.saturating_add(other.files),
        directories: one.directories.saturating_add(other.directories),
        symlinks: one.symlinks.saturating_add(other.symlinks),
        specials: one.specials.saturating_add(other.specials),
        total_bytes: one.total_bytes.saturating_add(other.total_bytes),
        errors: one.errors.saturating_add(other.errors),
        vanished: one.vanished.saturating_add(other.vanished),
        over_max_delete: one.over_max_delete || other.over_max_delete,
        truncated: one.truncated || other.truncated,
    }
}

/// A job's command has 16 KiB, which also hold the destination and the options.
const SOURCE_BYTES_MAX: usize = 12 << 10;

#[cfg(test)]
mod tests {
    use dwcp_api::{Safeguards, TransferOptions, TransferRequest};

    use super::*;

    fn request(source: impl Fn(usize) -> String, options: TransferOptions) -> SafeguardedRequest {
        let sources = (0..600).map(|number| PathText::new(source(number)).unwrap()).collect();
        let destination = PathText::new("/d").unwrap();
        let plain =
            TransferRequest { direction: Direction::Send, peer: "p".into(), sources, destination, options };
        plain.with_safeguards(Safeguards::default())
    }

    #[test]
    fn the_names_of_one_directory_need_one_transfer_with_any_option() {
        let options = TransferOptions { hard_links: true, delete: true, ..TransferOptions::default() };
        let parts = split(request(|number| format!("/s{}/f{number}", number / 300), options)).unwrap();
        let [only] = &parts[..] else { panic!("{} transfers", parts.len()) };
        assert_eq!(Vec::from_iter(only.sources.iter().map(PathText::as_bytes)), [b"/s0/", b"/s1/"]);
        assert_eq!(Vec::from_iter(only.sync.paths.iter().map(Vec::len)), [300, 300]);
    }

    #[test]
    fn force_and_rule_files_act_as_in_one_transfer() {
        let mut forcing = request(|number| format!("/s{number}/"), TransferOptions::default());
        forcing.sync.extra_flags.insert(SyncExtraFlag::Force);
        assert!(split(forcing).unwrap_err().message.contains("--force"));
        let mut merging = request(|number| format!("/s/f{number}"), TransferOptions::default());
        merging.sync.rule_texts.push(PathText::new(":- .gitignore").unwrap());
        assert!(split(merging).unwrap().iter().all(|part| part.sync.paths.is_empty()));
    }

    #[test]
    fn transfers_that_would_delete_each_others_files_are_refused() {
        let deleting = || TransferOptions { delete: true, ..TransferOptions::default() };
        for source in [|number| format!("/s{number}/"), |number| format!("/s{number}/same")] {
            assert!(split(request(source, deleting())).unwrap_err().message.contains("--delete"));
        }
        let parts = split(request(|number| format!("/s{number}/f{number}"), deleting())).unwrap();
        assert_eq!(Vec::from_iter(parts.iter().map(|part| part.sources.len())), [88, 256, 256]);
        assert!(parts.iter().all(|part| part.check_sync().is_ok()));
    }
}
