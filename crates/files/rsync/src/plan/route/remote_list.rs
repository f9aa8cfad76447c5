//! `--files-from=HOST:PATH` and `--files-from=:PATH`, which name a list on the transfer's other host.
use std::fs::File;
use std::path::Path;

use dwcp_abi::options::Opt;
use dwcp_terminal::exit::CliError;

use super::{Hosts, RoutePlan};
use crate::arguments::ParsedOptions;
use crate::plan::places::{Host, Place};

/// Returns the list if it is remote. `host` is that of the operands.
pub(crate) async fn read(
    parsed: &ParsedOptions,
    host: Option<&Host>,
    hosts: &impl Hosts,
) -> Result<Option<File>, CliError> {
    // Release 0.2.0 read any name as a local file, so an existing file with a colon in its name stays local.
    let value = parsed.value(Opt::FilesFrom).filter(|value| !value.is_empty() && !Path::new(value).exists());
    let Some(Place { host: Some(named), path }) = value.map(Place::parse).transpose()? else {
        return Ok(None);
    };
    let Some(host) = host.filter(|host| named.name.is_empty() || named.name == host.name) else {
        return Err(CliError::usage(
            "a remote --files-from must be on the host of the source or the destination",
        )
        .with_hint("write ./NAME for a local name with a colon"));
    };
    let RoutePlan::Ssh(ssh) = RoutePlan::choose(parsed, Some(host), hosts).await? else {
        return Err(CliError::usage("--files-from cannot read a list from a configured peer")
            .with_hint("fetch the list first"));
    };
    hosts.read_list(&ssh, &path).await.map(Some)
}
