//! `dwcp rebalance`, `dwcp cluster evacuate` and `dwcp cluster leave`. The holders move their copies
//! themselves, so the commands only watch, and the moves continue if they are interrupted.
use std::time::{Duration, Instant};

use dwcp_api::client::{Client, ClientError};
use dwcp_api::{ClusterMembers, CopyMove, CopyState, PoolState, Problem, RebalanceRequest};

use super::{CHANGE_TIMEOUT, POLL_INTERVAL, print, report_errors, text};
use crate::arguments::{Evacuate, Rebalance};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::units;

pub(crate) async fn rebalance(context: &Context, arguments: &Rebalance) -> Result<Code, CliError> {
    let Rebalance { strategy, dry_run, detach } = *arguments;
    let client = context.client_with_timeout(CHANGE_TIMEOUT)?;
    let plan = client.rebalance(&RebalanceRequest { strategy, dry_run }).await?;
    print(context, &plan, || text::plan(&plan))?;
    let code = report_errors(&plan.errors);
    if dry_run || detach || plan.moves.is_empty() {
        return Ok(code);
    }
    let (client, mut notes) = (context.polling(&client), Notes::default());
    loop {
        let pools = client.pools().await.map_err(CliError::unobserved(MOVES_CONTINUE))?.pools;
        let moving: u64 = pools
            .iter()
            .filter(|pool| pool.state == PoolState::Accepting)
            .map(|pool| pool.copies_moving)
            .sum();
        if moving == 0 {
            break;
        }
        notes.remaining(context, moving);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let mut failed = 0;
    for step in &plan.moves {
        if !has_moved(&client, step).await.map_err(CliError::unobserved(MOVES_CONTINUE))? {
            output::error(&plain(&format!("{} is still on {}", step.dataset, step.from)));
            failed += 1;
        }
    }
    if failed > 0 {
        let error =
            CliError::new(Code::Partial, format!("{failed} of {} moves did not complete", plan.moves.len()));
        return Err(error.with_hint(
            "`dwcp orders` and the holders' logs show why; run the command again to plan others",
        ));
    }
    context.note(&format!("moved {}", units::count(plan.moves.len() as u64, "copy", "copies")));
    Ok(code)
}

async fn has_moved(client: &Client, step: &CopyMove) -> Result<bool, ClientError> {
    match client.dataset(&step.id).await {
        Err(ClientError::Refused(problem)) if problem.kind == Problem::UNKNOWN_DATASET => Ok(true),
        result => Ok(result?.copies.iter().all(|copy| copy.member != step.from)),
    }
}

pub(crate) async fn evacuate(context: &Context, arguments: &Evacuate) -> Result<Code, CliError> {
    let (client, member, node) =
        (context.client_with_timeout(CHANGE_TIMEOUT)?, &arguments.node, plain(&arguments.node));
    if arguments.cancel {
        return print(context, &client.cancel_evacuation(member).await?, || {
            format!("{node} is not being evacuated\n")
        });
    }
    let (mut list, mut notes, mut unblocked_at) =
        (client.evacuate(member).await?, Notes::default(), Instant::now());
    if arguments.detach {
        return print(context, &list, || {
            format!("evacuating {node}; `dwcp datasets pools` shows the remaining copies\n")
        });
    }
    while let Some(pool) =
        list.pools.iter().find(|pool| pool.member == *member && (pool.copies > 0 || pool.used_bytes > 0))
    {
        if pool.state == PoolState::Unreachable {
            let error = CliError::new(Code::Refused, format!("{node} has become unreachable"));
            return Err(error.with_hint("the evacuation continues when it returns"));
        }
        if pool.copies_moving < pool.copies {
            return Err(CliError::general(format!("the evacuation of {node} was cancelled")));
        }
        if pool.copies == 0 || pool.copies_blocked < pool.copies {
            unblocked_at = Instant::now();
        } else if unblocked_at.elapsed() >= BLOCKED_TIMEOUT {
            let copies = units::count(pool.copies, "copy", "copies");
            return Err(CliError::new(
                Code::Partial,
                format!("{node} keeps {copies} that no other pool can take"),
            )
            .with_hint(
                "add a pool that the rules select and that admits their authors, upgrade the holders that \
                 `dwcp cluster status` marks, or remove the data sets; the evacuation continues",
            ));
        }
        notes.remaining(context, pool.copies);
        tokio::time::sleep(POLL_INTERVAL).await;
        list = context.polling(&client).pools().await.map_err(CliError::unobserved(MOVES_CONTINUE))?;
    }
    print(context, &list, || format!("{node} holds no copies and can leave the cluster\n"))
}

/// Removes this node from the cluster, and waits for as long as other holders verify their copies.
pub(crate) async fn leave(context: &Context, client: &Client) -> Result<ClusterMembers, CliError> {
    let mut is_noted = false;
    loop {
        match client.leave_cluster().await {
            Err(ClientError::Refused(problem)) if problem.kind == Problem::VERIFYING => {}
            result => return Ok(result?),
        }
        if !std::mem::replace(&mut is_noted, true) {
            context.note("waiting until other holders have verified their copies of this node's data sets");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Removes this node without consensus, and names the data sets that have no other copy.
pub(crate) async fn leave_by_force(context: &Context, client: &Client) -> Result<ClusterMembers, CliError> {
    // The node must be able to leave even if its records are unreadable.
    let datasets = client.datasets().await.map(|list| list.datasets).unwrap_or_default();
    let before = client.forget_cluster().await?;
    let Some(own) = before.members.iter().find(|member| member.replica == before.replica) else {
        return Ok(before);
    };
    for dataset in &datasets {
        let is_held = dataset.copies.iter().any(|copy| copy.member == own.name);
        let mut others = dataset.copies.iter().filter(|copy| copy.member != own.name);
        if is_held && others.all(|copy| matches!(copy.state, CopyState::Incoming | CopyState::Suspect)) {
            context.note(&format!(
                "warning: the cluster has no other usable copy of {}; this node's copy stays in its pool",
                plain(&dataset.name)
            ));
        }
    }
    Ok(before)
}

/// Limits the progress notes to one every few seconds.
#[derive(Default)]
struct Notes {
    last: Option<(u64, Instant)>,
}

impl Notes {
    fn remaining(&mut self, context: &Context, copies: u64) {
        if self.last.is_none_or(|last| last.0 != copies && last.1.elapsed() >= NOTE_INTERVAL) {
            context.note(&format!("{} to move", units::count(copies, "copy", "copies")));
            self.last = Some((copies, Instant::now()));
        }
    }
}

const MOVES_CONTINUE: &str = "the moves continue; `dwcp datasets pools` shows the remaining copies";
const NOTE_INTERVAL: Duration = Duration::from_secs(5);
/// Longer than the delay of gossip and of a pool's listing.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(10);
