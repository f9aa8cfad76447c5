//! Selects the changes that a non-voter lacks.
use std::sync::Arc;

use dwcp_abi::wire::{ClusterFollow, ClusterFrameKind, ExcerptChange, ExcerptProof, ExcerptVersion};
use dwcp_consensus::ReplicaId;

use super::partial::{ContentId, Selection};
use super::publication::{Publication, Publications};
use super::request::{Extension, Request};
use super::{CLUSTER, COUNTERS_KEY, Excerpt, FRAME_BYTES, Scope, Signers};
use crate::encoding::{append, to_vec};
use crate::history::is_older;

/// A voter's knowledge of one non-voter.
#[derive(Debug)]
pub(crate) struct Subscriber {
    fingerprint: [u8; 32],
    version: ExcerptVersion,
    signers: Signers,
    /// The excerpt that the non-voter has, if this voter knows it.
    excerpt: Option<Excerpt>,
    /// Set if the non-voter has a partial excerpt.
    content_id: Option<ContentId>,
    /// Set if this voter has sent that excerpt.
    urgent_id: Option<ContentId>,
    /// The members in that excerpt.
    pub(crate) members: Option<Vec<ReplicaId>>,
}

/// The changes for which a non-voter gets an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Changes {
    /// In a partial excerpt, all except those of its partners' personal records. In a full one, those of members and records.
    Urgent,
    All,
}

/// The step from a non-voter's excerpt to a newer one.
#[derive(Debug)]
pub(crate) struct Update {
    base: Excerpt,
    excerpt: Excerpt,
    /// Whether the non-voter must discard its excerpt first.
    is_complete: bool,
    proof: Vec<u8>,
}

impl Subscriber {
    pub(crate) fn new(
        fingerprint: [u8; 32],
        request: &ClusterFollow<'_>,
        publications: &Publications,
    ) -> Self {
        let keys = request.keys.as_chunks().0.iter().copied().collect();
        let signers = Signers { keys, needed: request.needed.into() };
        let base = publications.recent.iter().find(|it| request.has_excerpt && it.version == request.version);
        let excerpt = base.and_then(|base| base.excerpt(&fingerprint)).map(|(excerpt, _)| excerpt);
        let content_id = Extension::of(request).and_then(|extension| extension.content_id);
        Self {
            fingerprint,
            version: request.version,
            signers,
            excerpt,
            content_id,
            urgent_id: None,
            members: None,
        }
    }

    /// Whether the non-voter has an excerpt that is not known to be partial.
    pub(crate) fn may_have_full_excerpt(&self) -> bool {
        self.version.revision > 0 && self.content_id.is_none()
    }

    /// Returns the step to the newest excerpt that the non-voter would accept, if it needs that one.
    pub(crate) fn poll_update(
        &mut self,
        publications: &Publications,
        request: Request,
        changes: Changes,
    ) -> Option<Update> {
        let mut acceptable = publications.recent.iter().filter(|it| !is_older(it.version, self.version));
        let (publication, signatures) = acceptable
            .find_map(|it| Some((it, publications.signatures(Scope::Full, &it.root, &self.signers)?)))?;
        let is_newer = self.version != publication.version;
        let is_awaited = is_newer && self.version.revision < request.revision;
        let Some((selection, signatures)) = self.select(publications, publication, request.scope) else {
            let (excerpt, path) = publication.excerpt(&self.fingerprint)?;
            if let Some(base) = self.excerpt.as_ref().filter(|base| base.scope() == Scope::Full) {
                let is_due = changes == Changes::All || is_awaited || excerpt.differs_in_content(base);
                if !is_newer || !is_due {
                    return None;
                }
            }
            self.content_id = None;
            self.urgent_id = None;
            self.members = None;
            return Some(self.advance(publication, excerpt, &path, &signatures));
        };
        let content_id = Some(selection.content_id());
        let has_content = self.content_id == content_id;
        let has_news =
            !has_content && (changes == Changes::All || self.urgent_id != Some(selection.urgent_id()));
        if self.urgent_id.is_some() && !is_awaited && !has_news {
            return None;
        }
        let (excerpt, path) = selection.assemble();
        // The non-voter has reconnected, and lacks only the counters.
        if has_content && self.excerpt.is_none() {
            let cluster = Arc::make_mut(&mut self.excerpt.insert(excerpt.clone()).sections[CLUSTER]);
            cluster.entries.remove(COUNTERS_KEY);
            cluster.digest.take();
        }
        self.content_id = content_id;
        self.urgent_id = Some(selection.urgent_id());
        self.members = Some(selection.members());
        Some(self.advance(publication, excerpt, &path, &signatures))
    }

    /// The non-voter's partial excerpt and its signatures, unless it gets a full one.
    fn select<'a>(
        &self,
        publications: &Publications,
        publication: &'a Publication,
        scope: Scope,
    ) -> Option<(Selection<'a>, Vec<u8>)> {
        // Beside an older voter, the scope would otherwise depend on which signatures arrive first.
        let is_supported = self.signers.needed == 1 || publications.is_partial_supported();
        if scope != Scope::Partial || !is_supported {
            return None;
        }
        let partial = publication.partial.as_ref()?;
        partial.select(&self.fingerprint).zip(publications.signatures(
            Scope::Partial,
            &partial.root,
            &self.signers,
        ))
    }

    fn advance(
        &mut self,
        publication: &Publication,
        excerpt: Excerpt,
        path: &[u8],
        signatures: &[u8],
    ) -> Update {
        let proof = to_vec(&ExcerptProof { version: publication.version, path, signatures });
        self.version = publication.version;
        self.signers.clone_from(&publication.signers);
        let base = self.excerpt.replace(excerpt.clone()).filter(|base| base.scope() == excerpt.scope());
        Update::new(base, excerpt, proof)
    }
}

impl Update {
    /// Without a `base`, the update sends the whole excerpt.
    pub(crate) fn new(base: Option<Excerpt>, excerpt: Excerpt, proof: Vec<u8>) -> Self {
        Self { is_complete: base.is_none(), base: base.unwrap_or_default(), excerpt, proof }
    }

    /// Whether the update changes the members or any records that the non-voter has.
    pub(crate) fn has_content(&self) -> bool {
        self.excerpt.differs_in_content(&self.base)
    }

    /// The frames to send, in order.
    pub(crate) fn frames(&self) -> impl Iterator<Item = (ClusterFrameKind, Vec<u8>)> {
        let clear = self.is_complete.then_some(ExcerptChange::Clear(0));
        let mut changes: Box<dyn Iterator<Item = ExcerptChange<'_>> + Send> =
            Box::new(clear.into_iter().chain(self.excerpt.changes_since(&self.base)));
        let frames = std::iter::from_fn(move || {
            let mut body = Vec::new();
            while body.len() < FRAME_BYTES
                && let Some(change) = changes.next()
            {
                append(&mut body, &change);
            }
            (!body.is_empty()).then_some((ClusterFrameKind::Excerpt, body))
        });
        frames.chain([(ClusterFrameKind::Proof, self.proof.clone())])
    }
}
