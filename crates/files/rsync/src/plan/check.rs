//! Plans `dwcp check`, which lists both operands with the same options.
use std::ffi::OsStr;

use dwcp_abi::options::Opt;
use dwcp_terminal::exit::CliError;
use dwcp_terminal::output::plain;

use super::job::JobPlan;
use super::places::{Operands, Place};
use super::route::{Hosts, RoutePlan};
use crate::arguments::CheckArguments;
use crate::output::Verbosity;

/// The plan of `dwcp check`.
pub struct CheckPlan {
    /// The remote operand if there is one, and otherwise the first.
    pub source: CheckOperand,
    /// The other operand, which is local.
    pub destination: CheckOperand,
    /// A block device equals a smaller operand if it starts with that operand's content.
    pub allows_larger_device: bool,
}

/// One side of a comparison.
pub struct CheckOperand {
    /// Its name in messages.
    pub shown: String,
    /// The job that lists it.
    pub job: JobPlan,
}

impl CheckArguments {
    /// Checks the arguments, and reads the lists that they name.
    pub async fn into_plan(self, verbosity: Verbosity, hosts: &impl Hosts) -> Result<CheckPlan, CliError> {
        let mut typed = [&self.first, &self.second];
        if Place::parse(typed[1])?.host.is_some() {
            typed.reverse();
        }
        if Place::parse(typed[1])?.host.is_some() {
            return Err(CliError::usage("the two operands cannot both be remote")
                .with_hint("run the command on one of their hosts"));
        }
        let parsed = self.rsync.0.with(&LISTING);
        let route = RoutePlan::choose(&parsed, Place::parse(typed[0])?.host.as_ref(), hosts).await?;
        // The rules may come from standard input, which can be read only once.
        let resolved = parsed.resolve(None)?;
        let operand = |typed: &OsStr, route| -> Result<_, CliError> {
            let operands = Operands::for_listing(Place::parse(typed)?);
            let job = JobPlan::new(&parsed, verbosity, operands, route, resolved.clone());
            Ok(CheckOperand { shown: plain(&typed.to_string_lossy()), job })
        };
        Ok(CheckPlan {
            source: operand(typed[0], route)?,
            destination: operand(typed[1], RoutePlan::Local)?,
            allows_larger_device: self.allow_larger_device,
        })
    }
}

const LISTING: [Opt; 7] =
    [Opt::DryRun, Opt::List, Opt::IgnoreTimes, Opt::Recursive, Opt::Links, Opt::Devices, Opt::Specials];
