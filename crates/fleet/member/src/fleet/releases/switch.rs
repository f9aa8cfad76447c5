//! Switches this node to a complete tree and runs the hook. If that fails, the node may return to the tree that worked. It
//! needs no other member for that, because the release may have cut it off.
use dwcp_abi::wire::ErrorCode;
use dwcp_orchestration::order::{End, Ledger, Outcome};
use dwcp_orchestration::release::{Fallback, Origin, Tree, are_nested};
use dwcp_outcome::CauseKind;

use super::site::assigned_here;
use super::words::shell_word;
use crate::fleet::state::orders::Returning;
use crate::fleet::{Fleet, orders};
use crate::swarm::{Release, ReleaseReport, SwarmError, SwitchRequest};

/// Returns the end of this node's part, or `None` if the call must be repeated.
pub(crate) async fn switch(fleet: &Fleet, ledger: &Ledger, release: &Release) -> Option<End> {
    let steps = Steps { fleet, ledger, release, path: ledger.release_path()? };
    // A stop between the exchange and its hook would leave the application with files that it has not loaded.
    let _inhibitor = fleet.outbox.inhibit_stop(format!("the switch to release {}", ledger.id));
    let interrupted = fleet.orders.book().own.returning.get(&ledger.id).cloned();
    match interrupted {
        Some(returning) => steps.go_back(returning).await,
        None => steps.go_forward().await,
    }
}

struct Steps<'a> {
    fleet: &'a Fleet,
    ledger: &'a Ledger,
    release: &'a Release,
    path: String,
}

impl Steps<'_> {
    async fn go_forward(&self) -> Option<End> {
        let Self { fleet, ledger, ref path, .. } = *self;
        if let Some(refusal) = self.nesting() {
            return Some(End::new(Outcome::Failed, fleet.now().unix_ms, refusal));
        }
        let before = fleet.orders.book().trees(path);
        let request = SwitchRequest {
            reverted: ledger.order.options.reverted().map(|reverted| reverted.key),
            digest: self.required_digest(),
            ..self.request()
        };
        let ReleaseReport { digest, is_repeat, warning, kept } = match self.exchange(&request).await? {
            Ok(report) => report,
            Err(error) => return Some(error.end(Outcome::Failed, fleet.now().unix_ms)),
        };
        let mut end = End::done(fleet.now().unix_ms);
        end.report.digest.clone_from(&digest);
        if let Some(warning) = warning {
            end.report.add_note(CauseKind::Note.name(), warning);
        }
        let tree = Tree { order: ledger.id, digest };
        let fallback = before.fallback(&tree).filter(|_| self.returns_by_itself());
        fleet.orders.book_mut().trees_mut(path).handle_disk(Some(tree), kept);
        // A repeat of a release that works must not interrupt the application.
        let is_working = fleet.orders.book().trees(path).is_working;
        if !(is_repeat && is_working) {
            end = orders::run_hook(fleet, ledger, end).await;
        }
        fleet.orders.book_mut().trees_mut(path).handle_hook(ledger.id, &end);
        let Some(fallback) = fallback.filter(|_| end.report.has_hook_failed) else { return Some(end) };
        // After a restart, the switch could not be repeated, because its tree may no longer be the current one.
        let returning = Returning { end, fallback };
        fleet.orders.book_mut().own.returning.insert(ledger.id, returning.clone());
        fleet.orders.save().await;
        fleet.orders.notify();
        self.go_back(returning).await
    }

    async fn go_back(&self, returning: Returning) -> Option<End> {
        let Self { fleet, ledger, ref path, .. } = *self;
        let Returning { mut end, fallback } = returning;
        let earlier = match fallback {
            Fallback::Worked(tree) => tree,
            Fallback::Original => Tree::default(),
        };
        let request = SwitchRequest {
            key: return_key(ledger, &end),
            order_id: earlier.order,
            reverted: Some(ledger.swarm_key()),
            digest: earlier.digest.clone(),
            ..self.request()
        };
        let failure = end.error.take().unwrap_or_default();
        let report = match self.exchange(&request).await? {
            Ok(report) => report,
            Err(error) => {
                end.error = Some(format!("{failure}; the site cannot go back: {}", error.text));
                return Some(end.sanitized());
            }
        };
        fleet
            .orders
            .book_mut()
            .trees_mut(path)
            .handle_disk(Some(Tree { digest: report.digest, ..earlier }), report.kept);
        let is_working = orders::run_revert_hook(fleet, ledger).await;
        fleet.orders.book_mut().trees_mut(path).is_working = is_working;
        let failure = failure.strip_prefix(orders::IN_PLACE).unwrap_or(&failure);
        let result = if is_working { "" } else { ", with which the hook fails too" };
        end.error = Some(format!("{failure}, so the site has returned to its earlier tree{result}"));
        end.report.has_returned = true;
        Some(end.sanitized())
    }

    /// Returns `None` after a transient failure.
    async fn exchange(&self, request: &SwitchRequest) -> Option<Result<ReleaseReport, SwarmError>> {
        match self.fleet.swarms.switch(self.release, request).await {
            Err(SwarmError {
                code: ErrorCode::Again | ErrorCode::Busy | ErrorCode::Timeout | ErrorCode::NoSpace,
                ..
            }) => None,
            result => Some(result),
        }
    }

    fn request(&self) -> SwitchRequest {
        SwitchRequest {
            key: self.ledger.swarm_key(),
            order_id: self.ledger.id,
            previous_releases: self.fleet.host.mesh().config.fleet.previous_releases,
            pinned: assigned_here(self.fleet).remove(&self.path).map(|it| it.pinned).unwrap_or_default(),
            ..SwitchRequest::default()
        }
    }

    /// A source that has lost its manifest hashes its files again, and they may be another build by then.
    fn required_digest(&self) -> Option<String> {
        let tree = self.fleet.orders.releases().release(self.ledger.id)?.1.tree.clone()?;
        let root = blake3::Hash::from_bytes(self.fleet.swarms.status(self.ledger.swarm_key())?.root?);
        (*root.to_hex() != tree.root?).then_some(tree.digest)
    }

    /// An author of version 0.4.0 rolls every site back itself, and expects to find the release in place.
    fn returns_by_itself(&self) -> bool {
        let releases = self.fleet.orders.releases();
        let is_stored =
            releases.release(self.ledger.id).is_some_and(|(group, _)| group.origin == Origin::Stored);
        self.ledger.order.options.release.auto_rollback && is_stored
    }

    /// The author refuses nested destinations, but a change of labels can bring two of them to one site.
    fn nesting(&self) -> Option<String> {
        let assigned = assigned_here(self.fleet);
        let book = self.fleet.orders.book();
        let has_tree = |path: &str| book.trees(path).runs.is_some();
        let mut others = assigned.iter().filter(|(path, it)| it.is_standing && are_nested(path, &self.path));
        let (other, _) = others.find(|(path, _)| has_tree(path)).filter(|_| !has_tree(&self.path))?;
        Some(format!(
            "not switched, because it would overlap the release at {}; label this site for only one of them",
            shell_word(other)
        ))
    }
}

/// A return has no order. Its key is the same after a restart, and differs for each attempt at the release.
fn return_key(ledger: &Ledger, failure: &End) -> [u8; 16] {
    let mut key = [0; 16];
    let mut hasher = blake3::Hasher::new_derive_key("dwcp release return");
    hasher.update(&ledger.swarm_key()).update(&failure.at_ms.to_le_bytes()).finalize_xof().fill(&mut key);
    key
}
