//! Completes or abandons the open objects of a [`Writer`].
use dwcp_abi::wire::ErrorCode;
use dwcp_outcome::Cause;

use super::large_files::IncomingFile;
use super::writer::Writer;
use crate::error::{Failure, TreeError};
use crate::receive::context::Context;
use crate::receive::receiver::error;
use crate::storage::extents::sparse_record;

impl Writer {
    pub(crate) fn path(&self, object: u64) -> Option<&[u8]> {
        self.objects.path(object).or_else(|| Some(&self.in_place.0.get(&object)?.path))
    }

    pub(crate) fn offers_sparse_digest(&self, object: u64) -> bool {
        self.objects.incoming(object).is_some_and(|incoming| sparse_record(incoming.extra).is_some())
            || self.in_place.0.get(&object).is_some_and(|open| open.is_sparse)
    }

    pub(crate) fn incoming_file(&self, cx: &Context, object: u64) -> Option<IncomingFile<'_>> {
        if cx.plan.reuse.baselines { self.objects.incoming(object) } else { None }
    }

    pub(crate) fn has_holes(&self, object: u64) -> bool {
        self.objects.incoming(object).is_none_or(|incoming| incoming.has_holes())
    }

    pub(crate) fn flush_objects(&mut self, cx: &Context, objects: &[u64]) {
        self.flush_objects_in_place(cx, objects);
        self.objects.flush(objects, cx.policy, &cx.attributes, &cx.names, &cx.tree.directories.volumes);
    }

    pub(crate) fn place_objects(&mut self, cx: &Context, objects: &[u64]) {
        if cx.plan.naming.is_plain() && !cx.plan.naming.in_order {
            self.objects.place(objects, &cx.names);
        }
    }

    pub(crate) fn commit(&mut self, cx: &mut Context, object: u64) -> Result<(), TreeError> {
        self.commit_object(cx, object).inspect(|()| self.take_turns(cx))
    }

    fn commit_object(&mut self, cx: &mut Context, object: u64) -> Result<(), TreeError> {
        self.reuse.forget(object);
        if let Some(committed) = self.commit_in_place(cx, object) {
            return committed;
        }
        let Some(open) = self.objects.take(object) else {
            if self.objects.is_settled(object) {
                return Ok(());
            }
            let text = format!("object {object} was never announced");
            let failure = Failure::new(Cause::new(ErrorCode::Protocol, text), b"", Some(object));
            return Err(TreeError::Entry(failure));
        };
        let pending = self.placer.tally.take_object(object);
        match open.commit(&mut self.placer.replacing(cx)) {
            Ok(size) => {
                self.objects.settle(object);
                cx.ledger.totals.objects += 1;
                cx.ledger.totals.bytes += size;
                if let Some(pending) = pending {
                    self.placer.count(cx, pending);
                }
                Ok(())
            }
            Err(entry_error) => {
                cx.ledger.totals.failed += 1;
                cx.ledger.errors += 1;
                if entry_error.cause.code() == ErrorCode::NoSpace {
                    open.leave_whole(&cx.names);
                } else {
                    open.discard(&cx.names);
                }
                Err(error(entry_error, &open.path, Some(object)))
            }
        }
    }

    pub(crate) fn close(&mut self, cx: &Context, object: u64) {
        self.in_place.0.remove(&object);
        if let Some(open) = self.objects.take(object) {
            open.leave(&cx.names);
        }
    }

    pub(crate) fn discard(&mut self, cx: &mut Context, object: u64) -> Option<Vec<u8>> {
        cx.ledger.errors += 1;
        self.remove_object(cx, object)
    }

    pub(crate) fn leave_out(&mut self, cx: &mut Context, object: u64) -> Option<Vec<u8>> {
        cx.ledger.report.summary.vanished += 1;
        self.remove_object(cx, object).inspect(|path| self.placer.waiting.settle(path, None))
    }

    pub(crate) fn remove_object(&mut self, cx: &Context, object: u64) -> Option<Vec<u8>> {
        self.reuse.forget(object);
        if let Some(open) = self.in_place.0.remove(&object) {
            if let Some(appender) = &open.appender {
                appender.roll_back();
            }
            return Some(open.path.clone());
        }
        let Some(open) = self.objects.take(object) else { return self.postponed.remove(object) };
        self.placer.tally.take_object(object);
        open.discard(&cx.names);
        Some(open.path)
    }
}
