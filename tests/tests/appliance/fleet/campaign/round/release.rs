//! Performs a round's release: an atomic order that the outage interrupts, and a site that is selected afterwards.
use std::fs;
use std::path::PathBuf;

use dwcp_testkit::Node;

use super::Round;
use crate::appliance::fleet::campaign::plan::{CHANGING_FILE, Release, ReleaseKind};
use crate::appliance::fleet::campaign::release_oracle::{LIVE, RELEASES};
use crate::appliance::fleet::campaign::sites::{LABEL, OUTBOX, SITES};

/// Submits the order for all sites but the latecomer, and returns its ID.
pub(super) fn submit(round: &mut Round<'_>) -> u64 {
    let plan = round.plan;
    let Release { name, kind, waits_for_all, .. } = &plan.release;
    let source = round.site(plan.release.source);
    let latecomer = round.site(plan.release.latecomer);
    // The founder stores the owner key.
    let founder = &round.sites[0];
    succeed(round, founder, &format!("cluster label {} --remove {LABEL}", latecomer.name));
    // The source orders for the sites that it knows to have the label. Its own write follows the founder's in the log.
    succeed(round, source, &format!("cluster set campaign {name}"));
    plan.release.tree(1).write(&source_directory(round));
    let receivers = first_receivers(round);
    round.oracle.releases.handle_version(plan.release.tree(1), &receivers);
    let standing = match kind {
        ReleaseKind::Once => "",
        ReleaseKind::Keep => "--keep",
        ReleaseKind::Watch => "--watch",
    };
    let ready = if *waits_for_all { "--ready all" } else { "" };
    let command = format!(
        "replicate {}:{OUTBOX}/{name}/ --to {LABEL}=yes --into {RELEASES}/{LIVE} --atomic {ready} {standing} \
         --idempotency-key {name} --detach",
        source.name
    );
    let id = succeed(round, source, &command).trim().parse().unwrap();
    round.log(&format!("{name} is order {id}"));
    id
}

/// Replaces one file of a watched source. A rename is one step, so the source is always one of two versions.
pub(super) fn change_source(round: &mut Round<'_>) {
    let release = &round.plan.release;
    if release.kind != ReleaseKind::Watch {
        return;
    }
    let directory = source_directory(round);
    let next = directory.with_extension("next");
    release.tree(2).write(&next);
    let receivers = first_receivers(round);
    round.oracle.releases.handle_version(release.tree(2), &receivers);
    fs::rename(next.join(CHANGING_FILE), directory.join(CHANGING_FILE)).unwrap();
}

/// Waits for the receivers, selects the latecomer, waits for that too, and ends the order.
pub(super) fn finish(round: &mut Round<'_>, id: u64) {
    let release = &round.plan.release;
    let source = round.site(release.source);
    round.wait_until("the receivers have the release", |round| {
        round.check_releases().is_empty().then_some(())
    });
    if release.kind == ReleaseKind::Keep {
        succeed(round, source, &format!("orders follow {id}"));
        fs::remove_dir_all(source_directory(round)).unwrap();
    }
    if release.kind != ReleaseKind::Once {
        let latecomer = round.index(release.latecomer);
        round.oracle.releases.handle_selected(latecomer);
    }
    let founder = &round.sites[0];
    succeed(round, founder, &format!("cluster label {} {LABEL}=yes", round.site(release.latecomer).name));
    round
        .wait_until("the latecomer has the release", |round| round.check_releases().is_empty().then_some(()));
    if release.kind != ReleaseKind::Once {
        succeed(round, source, &format!("orders cancel {id}"));
    }
    round.log("the sites have their releases");
}

/// Repeats a command until it succeeds, because the cluster may still be recovering from an outage.
fn succeed(round: &mut Round<'_>, member: &Node, command: &str) -> String {
    round.wait_until(&format!("`dwcp {command}` succeeds at {}", member.name), |round| {
        let finished = member.run(command);
        if finished.code != 0 {
            round.log(&format!("`dwcp {command}` fails: {}", finished.stderr.trim()));
        }
        (finished.code == 0).then_some(finished.stdout)
    })
}

fn first_receivers(round: &Round<'_>) -> Vec<usize> {
    let Release { source, latecomer, .. } = round.plan.release;
    (0..SITES)
        .filter(|offset| ![source, latecomer].contains(offset))
        .map(|offset| round.index(offset))
        .collect()
}

fn source_directory(round: &Round<'_>) -> PathBuf {
    let release = &round.plan.release;
    round.site(release.source).home.join(OUTBOX).join(&release.name)
}
