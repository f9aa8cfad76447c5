//! Objects on their way to an open file: what each may be made of is found first, and read where nobody knows its name.
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::wire::Held;
use dwcp_engine::{OpenedObject, Place};

use super::Store;
use crate::baselines::{FileBaseline, Formers, Signing};
use crate::jobs::TreeReply;
use crate::tree::{Opening, Partly};

/// A file that is read between orders.
pub(super) enum Reading {
    /// The object that will replace it, or is like it, can be opened once it has a name, and so have others that are.
    Name { object: u64, size: u64, partly: Partly, formers: Formers },
    /// The sender wants to know what it consists of.
    Sign { object: u64, signing: Signing },
}

impl Reading {
    pub(super) const fn object(&self) -> u64 {
        match self {
            Self::Name { object, .. } | Self::Sign { object, .. } => *object,
        }
    }

    fn left(&self) -> u64 {
        match self {
            Self::Name { formers, .. } => formers.left(),
            Self::Sign { signing, .. } => signing.left(),
        }
    }
}

impl Store {
    /// What became of an announced object. None where it will be said later, because a file has to be read before.
    pub(super) fn place(&mut self, opened: crate::tree::OpenedObject) -> Option<OpenedObject> {
        let crate::tree::OpenedObject { object, size, opening } = opened;
        let told = |place| OpenedObject { object, place, size, held: Vec::new(), baseline: Held::NOTHING };
        let mut partly = match opening {
            Opening::Unchanged | Opening::Committed => return Some(told(Place::Held)),
            Opening::Write(partly) => partly,
        };
        if let Some((file, _, _)) = self.files.get(&object) {
            // This may be heard before the answer to the pack that came first: what is held has the file read again.
            return Some(OpenedObject { held: partly.held, ..told(Place::Open(*file)) });
        }
        let is_it = |reading: &Reading| matches!(reading, Reading::Name { object: of, .. } if *of == object);
        if self.readings.iter().any(is_it) {
            return None;
        }
        let replaced = partly.former.take();
        let formers = self.formers(object, replaced.as_deref());
        self.name((object, size), partly, formers)
    }

    /// What an object may be made of: files that its sender says it has parts of, or else the one that it will replace,
    /// or what else it may be like.
    fn formers(&mut self, object: u64, replaced: Option<&OwnedFd>) -> Formers {
        let coming = self.receiver.as_ref().and_then(|receiver| receiver.coming(object));
        let made_of_parts = coming.filter(|_| self.files.len() + self.readings.len() < WITH_PARTS_MAX);
        let parts = made_of_parts.map(|coming| self.here.parts(&self.node, coming)).unwrap_or_default();
        if !parts.is_empty() {
            return Formers::new(parts);
        }
        let replaced = replaced.and_then(|file| self.here.replaced(&self.node, file));
        Formers::new(replaced.or_else(|| self.here.alike(&self.node, coming?)))
    }

    /// Finds out which content the files have that an object may be made of; then the object is open.
    fn name(
        &mut self,
        (object, size): (u64, u64),
        partly: Partly,
        mut formers: Formers,
    ) -> Option<OpenedObject> {
        // All of what comes is there sooner than it is known what else there was.
        self.node.contents.leave_out(&mut formers, READ_ANYWAY_BYTES.max(size));
        if self.node.contents.name_all(&mut formers) {
            return Some(self.open((object, size), partly, formers.into_baseline()));
        }
        self.readings.push(Reading::Name { object, size, partly, formers });
        None
    }

    /// Lets workers write an object, which may come as differences to a former version.
    fn open(
        &mut self,
        (object, size): (u64, u64),
        partly: Partly,
        former: Option<FileBaseline>,
    ) -> OpenedObject {
        let Partly { file, partial, keeps, held, zeros, .. } = partly;
        if let Some(partial) = partial.as_ref().filter(|_| keeps)
            && let Err(error) = self.node.flusher.add(partial)
        {
            tracing::warn!(%error, "nothing is flushed while it is received");
        }
        let baseline = former.as_ref().map_or(Held::NOTHING, FileBaseline::held);
        let path = self.receiver.as_ref().and_then(|receiver| receiver.path(object)).unwrap_or_default();
        let target = (Arc::clone(&file), self.proof, zeros);
        let id = self.node.files.insert_target(target, path, partial, former.map(Arc::new));
        self.files.insert(object, (id, file, size));
        OpenedObject { object, place: Place::Open(id), size, held, baseline }
    }

    /// Signs the file that an object will replace.
    pub(super) fn sign(&mut self, object: u64, seed: u64) {
        let file = self.files.get(&object).map(|(file, _, _)| *file);
        match file.and_then(|file| self.node.files.former(file)) {
            Some(former) => {
                self.readings.push(Reading::Sign { object, signing: Signing::new(former, seed) });
            }
            None => self.signed(object, Vec::new()),
        }
    }

    fn signed(&self, object: u64, signature: Vec<u8>) {
        self.reply(self.worker, TreeReply::Signed { job: self.job, object, signature });
    }

    /// Reads a part of the file of which least is left: a long one must not hold up the others.
    pub(super) fn read_on(&mut self) {
        let shortest = self.readings.iter().enumerate().min_by_key(|(_, reading)| reading.left());
        let Some((place, _)) = shortest else { return };
        match self.readings.swap_remove(place) {
            Reading::Name { object, size, partly, formers } => {
                if let Some(placed) = self.name((object, size), partly, formers) {
                    self.reply(self.worker, TreeReply::Placed { job: self.job, placed });
                }
            }
            Reading::Sign { object, mut signing } => match signing.go_on() {
                Ok(true) => self.readings.push(Reading::Sign { object, signing }),
                Ok(false) => self.signed(object, signing.finish()),
                Err(error) => {
                    tracing::debug!(%error, "what is replaced cannot be signed");
                    self.signed(object, Vec::new());
                }
            },
        }
    }
}

/// Objects that are open while one more may be made of parts of several files, which are open, too. No honest sender
/// has as many under way.
const WITH_PARTS_MAX: usize = 256;
/// So much is read of files before a smaller one is made of them: the sender waits for that.
const READ_ANYWAY_BYTES: u64 = 16 << 30;

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::path::Path;

    use dwcp_abi::wire::ContentId;
    use dwcp_engine::{JobKey, Owner, PeerId};

    use super::*;
    use crate::baselines::Naming;
    use crate::jobs::here::Here;
    use crate::jobs::own_log::OwnLog;
    use crate::node::Node;
    use crate::tree::{Proof, Zeros};

    fn store(directory: &Path) -> Store {
        let job = JobKey { peer: PeerId(1), owner: Owner::Remote, id: 1 };
        let node = Node::alone(directory);
        let log = OwnLog::new(&node, job, b"in");
        Store {
            watch: crate::stalls::Stalls::default().watch_thread(job),
            node,
            worker: 0,
            job,
            attempt: 1,
            serial: 1,
            receiver: None,
            here: Here::new(job, true),
            tells_changes: false,
            proof: Proof::Blake3,
            files: HashMap::new(),
            readings: Vec::new(),
            lines: Vec::new(),
            failures: 0,
            log,
        }
    }

    /// A file that is all hole.
    fn hole(length: u64) -> OwnedFd {
        let file = tempfile::tempfile().unwrap();
        file.set_len(length).unwrap();
        file.into()
    }

    fn partly() -> Partly {
        let (file, held, zeros) = (Arc::new(hole(5)), Vec::new(), Zeros::Written);
        Partly { file, held, partial: None, keeps: false, former: None, zeros }
    }

    /// A peer could have any number of files open otherwise: nothing else counts what is signed for nobody.
    #[test]
    fn what_is_given_up_is_not_signed_any_more() {
        let space = tempfile::tempdir().unwrap();
        let mut store = store(space.path());
        for object in [1, 2] {
            let former = FileBaseline::new(hole(1 << 30), ContentId([1; 16]), 1 << 30);
            store.open((object, 5), partly(), Some(former));
            store.sign(object, 7);
        }
        store.discard(1, "it changed while it was read", false);
        let signed: Vec<u64> = store.readings.iter().map(Reading::object).collect();
        assert_eq!(signed, [2]);
    }

    /// Each pack may come on two lanes, to two workers.
    #[test]
    fn every_answer_says_what_is_held() {
        let space = tempfile::tempdir().unwrap();
        let mut store = store(space.path());
        for _ in 0..2 {
            let opening = Opening::Write(Partly { held: vec![(0, 5)], ..partly() });
            let opened = store.place(crate::tree::OpenedObject { object: 1, size: 5, opening }).unwrap();
            assert!(matches!(opened.place, Place::Open(_)));
            assert_eq!((opened.size, opened.held), (5, vec![(0, 5)]));
        }
    }

    #[test]
    fn an_object_is_made_of_what_can_be_read_in_time() {
        let space = tempfile::tempdir().unwrap();
        let mut store = store(space.path());
        let formers = [READ_ANYWAY_BYTES + 1, 5].map(|length| Naming::new(hole(length)).unwrap());
        let opened = store.name((1, 5), partly(), Formers::new(formers)).unwrap();
        assert_eq!(opened.baseline, Held { content: dwcp_hde::content_id(&[0; 5]), length: 5 });
    }
}
