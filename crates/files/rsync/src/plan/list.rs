//! Plans `dwcp sync --list-only` and `dwcp ls`. They are dry runs that read from the remote end, so they need only read
//! access there.
use std::ffi::OsString;

use dwcp_abi::options::Opt;
use dwcp_api::Safeguards;
use dwcp_terminal::exit::CliError;
use dwcp_terminal::output::plain;

use super::job::JobPlan;
use super::output_settings;
use super::places::{Operands, Place, old_args};
use super::route::{Hosts, RoutePlan, remote_list};
use crate::arguments::{LsArguments, ParsedOptions};
use crate::output::{ListPrinter, LsPrinter, Verbosity};

/// The plan of `dwcp sync --list-only`.
pub struct ListPlan {
    /// The job that reads the sources.
    pub job: JobPlan,
    /// The output for its report.
    pub printer: ListPrinter,
}

impl ListPlan {
    pub(super) async fn new(
        typed: &ParsedOptions,
        places: &[OsString],
        verbosity: Verbosity,
        hosts: &impl Hosts,
    ) -> Result<Self, CliError> {
        // As in rsync, the last of several operands is a destination, and is ignored.
        let sources = if places.len() > 1 { &places[..places.len() - 1] } else { places };
        let mut operands = Operands::parse(&[sources, &["/".into()]].concat())?;
        old_args::apply(typed, &mut operands)?;
        let remote_list = remote_list::read(typed, operands.host.as_ref(), hosts).await?;
        let route = RoutePlan::choose(typed, operands.host.as_ref(), hosts).await?;
        let mut resolved = typed.clone().with(&LISTING).resolve(remote_list.as_ref())?;
        // The receiver must not examine or refuse anything because of the options that describe the destination.
        resolved.safeguards = Safeguards::default();
        resolved.sync.link_dest.clear();
        resolved.sync.temp_dir = None;
        resolved.sync.retain.clear();
        WRITING.iter().for_each(|flag| resolved.set(*flag, false));
        resolved.set(Opt::List, true);
        let printer = ListPrinter {
            printer: output_settings::printer(typed, verbosity, operands.flow())?,
            shows_link_targets: typed.has(Opt::Links),
            is_dry_run: typed.has(Opt::DryRun),
        };
        Ok(Self { job: JobPlan::new(typed, verbosity, operands, route, resolved), printer })
    }
}

/// The plan of `dwcp ls`.
pub struct LsPlan {
    /// The job that reads the operand.
    pub job: JobPlan,
    /// The output for its report.
    pub printer: LsPrinter,
}

impl LsArguments {
    /// Checks the arguments, and reads the lists that they name.
    pub async fn into_plan(self, verbosity: Verbosity, hosts: &impl Hosts) -> Result<LsPlan, CliError> {
        let mut place = Place::parse(&self.place)?;
        if place.host.is_none() {
            return Err(CliError::usage(format!(
                "'{}' is not HOST:[PATH]: the colon is missing",
                plain(&self.place.to_string_lossy())
            ))
            .with_hint("write PEER: for its exports, or PEER:EXPORT/PATH; `dwcp peers` lists the peers"));
        }
        let parsed = self.rsync.0.with(&LISTING);
        let route = RoutePlan::choose(&parsed, place.host.as_ref(), hosts).await?;
        let mut resolved = parsed.resolve(None)?;
        let lists_exports = route.is_peer() && place.path.is_empty();
        resolved.set(Opt::List, true);
        resolved.set(Opt::ListExports, lists_exports);
        // A request cannot have an empty source.
        if lists_exports {
            place.path = b"/".to_vec();
        }
        let job = JobPlan::new(&parsed, verbosity, Operands::for_listing(place), route, resolved);
        Ok(LsPlan { job, printer: LsPrinter { lists_exports, is_json: verbosity.is_json } })
    }
}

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
