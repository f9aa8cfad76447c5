//! Plans the run of a schedule. A node does that without a terminal, and only for a configured peer.
use dwcp_abi::options::Opt;
use dwcp_api::{PathText, SafeguardedRequest, SyncFlag};
use dwcp_terminal::exit::CliError;

use super::places::{Operands, Origin};
use super::request::{bandwidth_limit, read_once, rule_files};
use crate::arguments::SyncArguments;

impl SyncArguments {
    /// The request of one run. It reads the files that the options name.
    pub fn into_scheduled_request(self) -> Result<SafeguardedRequest, CliError> {
        self.check_for_schedule()?;
        let operands = Operands::parse(&self.places)?;
        let peer =
            operands.host.as_ref().filter(|host| host.user.is_none()).and_then(|host| host.name.to_str());
        let peer = peer.ok_or_else(|| CliError::usage(NO_PEER).with_hint(PAIR_OR_CRON))?;
        let resolved = self.rsync.0.resolve(None);
        // Both lists would grow in a process that lasts.
        drop(rule_files::take());
        if !read_once::take().is_empty() {
            return Err(CliError::usage(
                "a schedule reads its lists at each run, so they must be regular files",
            ));
        }
        let mut resolved = resolved?;
        resolved.options.streams = self.streams.unwrap_or(0);
        resolved.options.priority = self.priority;
        resolved.options.bandwidth_limit = bandwidth_limit(&self.bwlimit);
        // No client reads the reports.
        resolved.sync.flags.retain(|flag| !matches!(flag, SyncFlag::Report | SyncFlag::Itemize));
        let local =
            if operands.is_pull { std::slice::from_ref(&operands.destination) } else { &operands.sources };
        if let Some(path) = local.iter().find(|path| !path.starts_with(b"/")) {
            return Err(CliError::usage(format!("local paths must be absolute: {}", path.escape_ascii())));
        }
        if !operands.is_pull {
            resolved.refuse_home(peer)?;
        }
        let origin = if operands.is_pull { Origin::Export } else { Origin::FileSystem };
        let text = |path: Vec<u8>| {
            PathText::new(path).map_err(|error| CliError::usage(format!("{error}; write {peer}:EXPORT/PATH")))
        };
        let sources = resolved.select(operands.sources.clone(), origin)?.into_iter().map(text);
        let sources = sources.collect::<Result<_, _>>()?;
        let request = resolved.request(
            operands.direction(),
            peer.to_owned(),
            sources,
            text(operands.destination.clone())?,
        )?;
        if request.sync.long_list.is_some() {
            return Err(CliError::usage(
                "a schedule takes at most 1,000,000 listed paths, of 32 MiB together",
            ));
        }
        Ok(request)
    }

    fn check_for_schedule(&self) -> Result<(), CliError> {
        let parsed = &self.rsync.0;
        if self.watch || self.detach {
            return Err(CliError::usage("a schedule cannot have --watch or --detach"));
        }
        if [Opt::FilesFrom, Opt::ExcludeFrom, Opt::IncludeFrom]
            .iter()
            .any(|it| parsed.all(*it).any(|file| file == "-"))
        {
            return Err(CliError::usage("a schedule has no standard input; name a file instead of -"));
        }
        for (options, why) in REFUSED {
            if let Some(option) = options.iter().find(|option| parsed.has(**option)) {
                return Err(CliError::usage(format!(
                    "a schedule cannot have --{}: {why}",
                    option.row().long
                )));
            }
        }
        Ok(())
    }
}

const REFUSED: [(&[Opt], &str); 4] = [
    (&[Opt::DryRun, Opt::ListOnly], "`dwcp schedules run NAME --dry-run` previews a run"),
    (&[Opt::LogFile], "`dwcp schedules show NAME` lists its runs"),
    (&[Opt::StopAfter, Opt::StopAt], "give it a deadline with --by, or a --bwlimit by the time of day"),
    (
        &[
            Opt::Route,
            Opt::Shell,
            Opt::Program,
            Opt::RsyncPath,
            Opt::InstallRemote,
            Opt::RsyncFallback,
            Opt::OldArgs,
            Opt::CopyAs,
        ],
        "the node runs it with a configured peer, and not over ssh",
    ),
];

const NO_PEER: &str = "a schedule needs a configured peer at one end, written PEER:EXPORT/PATH";
const PAIR_OR_CRON: &str = "`dwcp peers invite` pairs two nodes; for ssh or a local disk, run `dwcp sync --retain RULES` from a timer";
