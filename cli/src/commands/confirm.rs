//! `dwcp confirm`: accepts the change for which a job was refused. The refusal is in this user's memory, or else in the
//! node's.
use dwcp_api::Confirmation;
use dwcp_sys::roots::memory::Memory;

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};

pub(super) async fn run(context: &Context, token: &str) -> Result<Code, CliError> {
    let own = Memory::of_user().confirm(token);
    let own = own.map_err(|error| CliError::general(format!("cannot store the confirmation: {error}")))?;
    let confirmation = match own {
        Some(changes) => Confirmation { schema: Confirmation::SCHEMA, changes },
        None if context.has_socket() || context.names_daemon() => context.client()?.confirm(token).await?,
        None => {
            return Err(CliError::general(format!("no refusal of this user has the token {token}, and no node is running"))
                .with_hint("a token works once, while its change lasts, for the user and on the host of the refused job; run the job again to see its refusal"));
        }
    };
    if context.json {
        output::json(&confirmation)?;
        return Ok(Code::Ok);
    }
    for change in &confirmation.changes {
        output::result(&format!("accepted: {}\n", plain(change)))?;
    }
    context.note("run the job again; a watch continues by itself");
    Ok(Code::Ok)
}
