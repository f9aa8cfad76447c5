//! Prints the member list, which most `dwcp cluster` commands return.
use dwcp_api::ClusterMembers;

use crate::context::Context;
use crate::exit::CliError;
use crate::output::{self, plain};
use crate::table::{Align, Table};

pub(super) fn show(context: &Context, members: &ClusterMembers) -> Result<(), CliError> {
    if context.json {
        return output::json(members);
    }
    let columns = [
        ("NUMBER", Align::Right),
        ("NAME", Align::Left),
        ("ADDRESS", Align::Left),
        ("REGION", Align::Left),
        ("VOTES", Align::Left),
        ("TRUST", Align::Right),
        ("NOTE", Align::Left),
    ];
    let mut table = Table::new(&columns).dropping(&["NUMBER", "REGION", "TRUST", "ADDRESS"]);
    for member in &members.members {
        let note = match (member.suspect, member.replica == members.replica) {
            (true, _) => "proven Byzantine",
            (false, true) => "this node",
            (false, false) if member.reached == Some(false) => "not reached",
            (false, false) => "",
        };
        table.row([
            member.replica.to_string(),
            plain(&member.name),
            plain(&member.address),
            plain(&member.region),
            if member.votes { "yes" } else { "no" }.to_owned(),
            member.trust.map_or_else(String::new, |trust| format!("{trust:.3}")),
            note.to_owned(),
        ]);
    }
    output::result(&table.render())?;
    context.note(&format!("epoch {}, {}", members.epoch, plain(&members.algorithm)));
    let voters = members.members.iter().filter(|member| member.votes);
    context.note(&describe_voters(voters.map(|member| member.name.as_str())));
    if members.let_go {
        // The table may no longer list this node.
        context.note("this node was removed from the cluster: run `dwcp cluster leave`, then join again");
    }
    Ok(())
}

/// Names the voters, and warns if the loss of one would stop the cluster.
pub(super) fn describe_voters<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<String> = names.map(plain).collect();
    let advice = if names.len() < 3 { "; no voter may be offline until there are three" } else { "" };
    format!("voters: {}{advice}", names.join(", "))
}
