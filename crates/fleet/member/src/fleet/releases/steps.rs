//! The steps of a journalled switch: the exchange, the hook, and the return to the tree that worked if the hook fails.
//! After a restart, the disk tells which exchanges have happened, because a full disk may have left the journal outdated.
use dwcp_abi::wire::ErrorCode;
use dwcp_orchestration::order::{End, OrderId, Outcome};
use dwcp_orchestration::release::{Fallback, Found, INTERRUPTED_HOOK_PREFIX, Tree, are_nested};
use dwcp_outcome::CauseKind;

use super::holds::{Hold, look_up_hold};
use super::site::{access, assigned_here};
use super::words::shell_word;
use crate::fleet::orders::Access;
use crate::fleet::state::orders::{Returning, Switch};
use crate::fleet::{Fleet, orders};
use crate::swarm::{NO_DIGEST, PartOptions, Release, ReleaseReport, SwarmError, SwitchRequest};

/// One attempt to end a switch.
pub(super) struct Steps<'a> {
    fleet: &'a Fleet,
    switch: Switch,
    /// Whether the journal has counted this run. If it has not, a hook that resets the machine would run without end.
    is_counted: bool,
    release: Release,
    options: PartOptions,
    path: String,
}

/// Why an attempt has no result.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// The tree is unchanged, so the switch must wait for its turn again.
    NotBegun,
    /// The failure is transient.
    Again,
}

impl<'a> Steps<'a> {
    pub(super) fn new(fleet: &'a Fleet, id: OrderId, is_counted: bool) -> Result<Self, Stop> {
        let switch = fleet.orders.book().own.switches.get(&id).cloned().ok_or(Stop::NotBegun)?;
        let ledger = &switch.ledger;
        let Ok(Access { release: Some(release), options, .. }) =
            access(fleet, &ledger.author, id, &ledger.order)
        else {
            // Only a node that has caught up knows that the author has lost its right.
            return Err(if fleet.orders.book().is_caught_up { Stop::NotBegun } else { Stop::Again });
        };
        Ok(Self {
            fleet,
            path: ledger.release_path().unwrap_or_default(),
            switch,
            is_counted,
            release,
            options,
        })
    }

    pub(super) async fn begin(&self) -> Result<End, Stop> {
        // A symbolic link may have changed while the tree was loaded, or has waited for its wave.
        if look_up_hold(self.fleet, &self.switch.ledger).await != Hold::None {
            return Err(Stop::NotBegun);
        }
        if let Some(refusal) = self.nesting() {
            return Ok(End::new(Outcome::Failed, self.fleet.now().unix_ms, refusal));
        }
        match self.refuse_failed_tree() {
            Some(end) => Ok(end),
            None => self.go_forward().await,
        }
    }

    /// Ends the part of an abort whose tree has failed here as if the hook had failed again and the site had returned. The
    /// site's next check then takes it from the candidate to an earlier tree.
    fn refuse_failed_tree(&self) -> Option<End> {
        let ledger = &self.switch.ledger;
        let mut book = self.fleet.orders.book_mut();
        if !book.releases.returns_to_failure(&book.trees(&self.path), ledger) {
            return None;
        }
        let mut end = self.failed_hook(End::done(0), "has failed with this tree before");
        end.error =
            Some("not switched, because the export's hook has failed with this tree before".to_owned());
        end.report.has_returned = true;
        book.trees_mut(&self.path).handle_refusal(ledger.id);
        Some(end)
    }

    pub(super) async fn resume(&self) -> Result<End, Stop> {
        let Self { fleet, switch: Switch { ledger, fallback, .. }, .. } = self;
        let returning = fleet.orders.book().own.returning.get(&ledger.id).cloned();
        if let Some(returning) = returning {
            return self.go_back(returning).await;
        }
        let inspection =
            fleet.swarms.inspect(&self.release, &ledger.swarm_key(), &self.options, &false).await;
        match (unless_transient(inspection)?, fallback) {
            (Ok((Found::Missing, _)), _) | (Ok((Found::Other(_), _)), None) => Err(Stop::NotBegun),
            // The site has not switched yet, or has returned already. Only in the second case does this repeat succeed.
            (Ok((Found::Other(_), _)), Some(fallback)) => {
                self.exchange(&self.return_request(&fallback.tree())).await?.map_err(|_| Stop::NotBegun)?;
                let end = self.failed_hook(End::done(0), "has failed before a restart");
                fleet.orders.book_mut().trees_mut(&self.path).handle_hook(ledger.id, &end);
                self.go_back(Returning { end, fallback: fallback.clone(), is_chosen: false }).await
            }
            _ => self.go_forward().await,
        }
    }

    async fn go_forward(&self) -> Result<End, Stop> {
        let Self { fleet, switch: Switch { ledger, .. }, path, .. } = self;
        let ReleaseReport { digest, is_repeat, warning, kept } = match self.exchange_forward().await? {
            Ok(report) => report,
            Err(error) => return Ok(error.end(Outcome::Failed, fleet.now().unix_ms)),
        };
        let mut end = End {
            manifest: if digest.is_some() { self.switch.root.clone() } else { None },
            ..End::done(fleet.now().unix_ms)
        };
        end.report.digest.clone_from(&digest);
        if let Some(warning) = warning {
            end.report.add_note(CauseKind::Note.name(), warning);
        }
        let is_same_tree =
            |it: &Fallback| matches!(it, Fallback::Worked(tree) if digest.is_some() && tree.digest == digest);
        let fallback = self.switch.fallback.clone().filter(|fallback| !is_same_tree(fallback));
        let new = Tree { order: ledger.id, digest };
        fleet.orders.book_mut().trees_mut(path).handle_switch(new, kept, self.switch.proven.clone());
        // A repeat of a release that works must not interrupt the application.
        let is_working = fleet.orders.book().trees(path).is_working;
        if !(is_repeat && is_working) {
            end = self.run_hook(end).await;
        }
        fleet.orders.book_mut().trees_mut(path).handle_hook(ledger.id, &end);
        if !end.report.has_hook_failed {
            return Ok(end);
        }
        let Some(fallback) = fallback else { return Ok(end) };
        let returning = Returning { end, fallback, is_chosen: false };
        fleet.orders.book_mut().own.returning.insert(ledger.id, returning.clone());
        // The write keeps the hook's output across a restart. The return does not depend on it, and must happen even if
        // the release has filled the disk.
        let _saved = fleet.orders.save().await;
        fleet.orders.notify();
        self.go_back(returning).await
    }

    async fn exchange_forward(&self) -> Result<Result<ReleaseReport, SwarmError>, Stop> {
        let Some(reverted) = self.switch.ledger.order.reverted() else {
            return self.exchange(&SwitchRequest { digest: self.required_digest(), ..self.request() }).await;
        };
        let mut request = SwitchRequest { reverted: Some(reverted.key), ..self.request() };
        let trees = self.fleet.orders.book().trees(&self.path);
        if self.fleet.orders.releases().returns_to_previous(&trees, reverted.id) {
            request.pinned.retain(|digest| digest != NO_DIGEST);
            return self.exchange(&request).await;
        }
        let result =
            self.exchange_back(trees.return_targets(), |tree| aimed_at(tree, request.clone())).await?;
        Ok(result.map(|(_, report)| report))
    }

    /// Returns to the first of `targets` that the site still has. The error is the refusal of the first one.
    async fn exchange_back(
        &self,
        targets: Vec<Tree>,
        request: impl Fn(&Tree) -> SwitchRequest,
    ) -> Result<Result<(Tree, ReleaseReport), SwarmError>, Stop> {
        let mut refusal = None;
        for target in targets {
            match self.exchange(&request(&target)).await? {
                Ok(report) => return Ok(Ok((target, report))),
                // A refusal leaves the current tree in place.
                Err(error) if error.code == ErrorCode::Changed => refusal = refusal.or(Some(error)),
                Err(error) => return Ok(Err(error)),
            }
        }
        Ok(Err(refusal.expect("the original tree is always a target")))
    }

    async fn run_hook(&self, arrived: End) -> End {
        let Switch { ledger, interruptions, is_retry, .. } = &self.switch;
        let has_hook = orders::hook(self.fleet, ledger).is_some();
        // Each attempt at a release that resets the machine would otherwise do so several times.
        if has_hook && *is_retry && *interruptions > 0 {
            return self
                .failed_hook(arrived, "has failed before, and was now interrupted by a restart of the node");
        }
        if has_hook && *interruptions >= INTERRUPTIONS_MAX {
            return self
                .failed_hook(arrived, &format!("was interrupted by {interruptions} restarts of the node"));
        }
        if has_hook && !self.is_counted {
            return self
                .failed_hook(arrived, "was interrupted by a restart, and the node cannot write its state");
        }
        orders::run_hook(self.fleet, ledger, arrived).await
    }

    fn failed_hook(&self, mut arrived: End, reason: &str) -> End {
        arrived.report.has_hook_failed = true;
        // The history keeps only the output, and this hook has left none.
        arrived.report.hook_output = Some(format!("{INTERRUPTED_HOOK_PREFIX}{reason}"));
        let error = Some(format!("{}the export's hook {reason}", orders::IN_PLACE));
        End { outcome: Outcome::Failed, at_ms: self.fleet.now().unix_ms, error, ..arrived }
    }

    async fn go_back(&self, returning: Returning) -> Result<End, Stop> {
        let Self { fleet, path, .. } = self;
        let Returning { mut end, fallback, is_chosen } = returning;
        let mut targets = fleet.orders.book().trees(path).return_targets();
        targets.retain(|target| !is_chosen && target.digest != fallback.tree().digest);
        targets.insert(0, fallback.tree());
        let request = |tree: &Tree| self.return_request(tree);
        let failure = end.error.take().unwrap_or_default();
        let (target, report) = match self.exchange_back(targets, request).await? {
            Ok(returned) => returned,
            Err(error) => {
                let failure = format!("{failure}; the site cannot go back");
                end.error =
                    Some(orders::details::withhold_reason(fleet, &self.switch.ledger, &failure, &error.text));
                return Ok(end.sanitized());
            }
        };
        let earlier = Tree { order: target.order, digest: report.digest };
        fleet.orders.book_mut().trees_mut(path).handle_disk(Some(earlier), report.kept);
        // The earlier tree gets as many attempts as the new one.
        let may_run = self.switch.interruptions < 2 * INTERRUPTIONS_MAX;
        let is_working = may_run && orders::run_revert_hook(fleet, &self.switch.ledger).await;
        fleet.orders.book_mut().trees_mut(path).handle_return_hook(is_working);
        let failure = failure.strip_prefix(orders::IN_PLACE).unwrap_or(&failure);
        let result = if is_working { "" } else { ", with which the hook fails too" };
        end.error = Some(format!("{failure}, so the site has returned to its earlier tree{result}"));
        end.report.has_returned = true;
        Ok(end.sanitized())
    }

    async fn exchange(&self, request: &SwitchRequest) -> Result<Result<ReleaseReport, SwarmError>, Stop> {
        unless_transient(self.fleet.swarms.switch(&self.release, request).await)
    }

    fn request(&self) -> SwitchRequest {
        SwitchRequest {
            key: self.switch.ledger.swarm_key(),
            order_id: self.switch.ledger.id,
            previous_releases: self.fleet.host.mesh().config.fleet.previous_releases,
            pinned: self.switch.pinned.clone(),
            ..SwitchRequest::default()
        }
    }

    /// A return has no order. Its key is the same after a restart, and differs for each attempt at the release.
    fn return_request(&self, earlier: &Tree) -> SwitchRequest {
        let forward = self.request();
        let mut key = [0; 16];
        let mut hasher = blake3::Hasher::new_derive_key("dwcp release return");
        hasher.update(&forward.key).update(&self.switch.began_ms.to_le_bytes()).finalize_xof().fill(&mut key);
        aimed_at(
            earlier,
            SwitchRequest { key, order_id: earlier.order, reverted: Some(forward.key), ..forward },
        )
    }

    /// A source that has lost its manifest hashes its files again, and they may be another build by then.
    fn required_digest(&self) -> Option<String> {
        let tree = self.fleet.orders.releases().release(self.switch.ledger.id)?.1.tree.clone()?;
        (*self.switch.root.as_ref()? != tree.root?).then_some(tree.digest)
    }

    /// The author refuses nested destinations, but a change of labels can bring two of them to one site.
    fn nesting(&self) -> Option<String> {
        let assigned = assigned_here(self.fleet);
        let book = self.fleet.orders.book();
        let has_tree = |path: &str| book.trees(path).runs.is_some();
        let mut others = assigned.iter().filter(|(path, it)| it.is_standing && are_nested(path, &self.path));
        if has_tree(&self.path) {
            return None;
        }
        let (other, _) = others.find(|(path, _)| has_tree(path))?;
        Some(format!(
            "not switched, because it would overlap the release at {}; label this site for only one of them",
            shell_word(other)
        ))
    }
}

/// Makes a revert return to one tree, or else fail.
fn aimed_at(tree: &Tree, mut request: SwitchRequest) -> SwitchRequest {
    if tree.digest.is_none() {
        request.pinned.push(NO_DIGEST.to_owned());
    }
    SwitchRequest { digest: tree.digest.clone(), ..request }
}

fn unless_transient<T>(result: Result<T, SwarmError>) -> Result<Result<T, SwarmError>, Stop> {
    match result {
        Err(SwarmError {
            code: ErrorCode::Again | ErrorCode::Busy | ErrorCode::Timeout | ErrorCode::NoSpace,
            ..
        }) => Err(Stop::Again),
        result => Ok(result),
    }
}

/// A hook that has not ended in this many starts of the node probably resets the machine.
const INTERRUPTIONS_MAX: u32 = 3;
