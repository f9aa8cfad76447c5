//! Shortens a long list of sources: neighbouring sources of one directory become that directory with a list of names.
//! That form needs fewer pins. A list that stays long travels in the job's lists.
use dwcp_abi::wire::JOB_SOURCES_MAX;
use dwcp_api::{Direction, PathText, SOURCES_MAX, SafeguardedRequest};
use dwcp_rsync::Ended;

use super::Following;
use crate::exit::CliError;
use crate::sync::route::Route;

/// Like [`super::run`], for any number of sources.
pub(in crate::sync) async fn run(
    route: &Route,
    request: &SafeguardedRequest,
    following: Following<'_>,
) -> Result<Ended, CliError> {
    if fits(&request.sources) {
        return super::run(route, request, following).await;
    }
    let request = shortened(request.clone())?;
    let mut ended = super::run(route, &request, following).await?;
    // A node reports only the first sources.
    ended.transfer.sources = request.sources;
    Ok(ended)
}

/// An equivalent request, with fewer sources if that is of any use.
pub(in crate::sync) fn shortened(mut request: SafeguardedRequest) -> Result<SafeguardedRequest, CliError> {
    if !fits(&request.sources) && may_fold(&request) {
        let mut folded = request.clone();
        fold(&mut folded);
        if fits(&folded.sources) || request.sources.len() > JOB_SOURCES_MAX {
            request = folded;
        }
    }
    if request.sources.len() > JOB_SOURCES_MAX {
        return Err(CliError::usage(format!("the sources exceed the limit of {JOB_SOURCES_MAX}")).with_hint(
            "name a common directory as the source, and list the paths below it with --files-from",
        ));
    }
    Ok(request)
}

fn may_fold(request: &SafeguardedRequest) -> bool {
    // A far end serves the directories of its sources only if there are more than the limit.
    let may_name_directories = request.direction == Direction::Send || request.sources.len() > SOURCES_MAX;
    // With a dir-merge rule, the directory's own rule file would apply to the sources.
    let has_merges = request.sync.rule_texts.iter().any(|rule| rule.as_bytes().starts_with(b":"));
    // With -x, the file system of the directory would decide instead of that of each source.
    may_name_directories && !has_merges && !request.options.one_file_system && !request.sync.has_paths()
}

fn fits(sources: &[PathText]) -> bool {
    sources.len() <= SOURCES_MAX && sources.iter().map(encoded_bytes).sum::<usize>() <= SOURCE_BYTES_MAX
}

fn encoded_bytes(source: &PathText) -> usize {
    size_of::<u16>() + source.as_bytes().len()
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
    fn the_names_of_one_directory_become_its_list() {
        let options = TransferOptions { hard_links: true, delete: true, ..TransferOptions::default() };
        let only = shortened(request(|number| format!("/s{}/f{number}", number / 300), options)).unwrap();
        assert_eq!(Vec::from_iter(only.sources.iter().map(PathText::as_bytes)), [b"/s0/", b"/s1/"]);
        assert_eq!(Vec::from_iter(only.sync.paths.iter().map(Vec::len)), [300, 300]);
    }

    #[test]
    fn sources_stay_apart_if_the_rule_file_of_their_directory_would_apply() {
        let mut merging = request(|number| format!("/s/f{number}"), TransferOptions::default());
        merging.sync.rule_texts.push(PathText::new(":- .gitignore").unwrap());
        assert_eq!(shortened(merging.clone()).unwrap(), merging);
    }
}
