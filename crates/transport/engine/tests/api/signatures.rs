//! Signatures of the receiver's files: how long an object waits for one, and how often one is computed.
use dwcp_abi::wire::{
    BaselineHint, BaselineRef, ChunkRanges, CompareRequest, ContentId, ErrorCode, FrameKind, ObjectOpened,
    SEGMENT_ENTRY_BYTES, SignatureRequest,
};
use dwcp_engine::{Engine, FileId, Input, OpenedObject, Output, TargetState};

use crate::api::driver::{
    CHUNK, JOB, REMOTE_JOB, SECOND, engine_of, inject, outputs, reads, receiving, sending_to, sent_kinds,
};

const BASELINE: BaselineRef = BaselineRef { content: ContentId([4; 16]), length: 5 };

/// The receiver must read its file first. The timeout is half the peer timeout (15 s), plus 10 s per 2 GiB.
#[test]
fn a_large_object_waits_longer_for_its_signature_than_a_small_one() {
    let gib = 1 << 30;
    for (chunks, baseline_bytes, after, is_sent) in [
        (1, 5, 14, false),
        (1, 5, 16, true),
        (4096, 5, 16, false),
        (4096, 5, 27, true),
        // A baseline made of several files may be longer than the object.
        (1024, 2 * gib, 20, false),
        (1024, 2 * gib, 27, true),
        // Sending a small object is faster than reading such a baseline.
        (1, 2 * gib, 16, true),
    ] {
        let mut engine = engine_of(0, 1);
        let baseline = BaselineRef { length: baseline_bytes, ..BASELINE };
        let opened = ObjectOpened { object: 1, held: false, chunks: ChunkRanges::NONE, baseline };
        sending_to(&mut engine, chunks, &opened);
        engine.handle(1, Input::RequestSignature { job: JOB, object: 1, seed: 6 });
        outputs(&mut engine);
        let emitted = sent_kinds(&mut engine, 0);
        assert!(emitted.contains(&(FrameKind::SignatureRequest, 1)), "{emitted:?}");
        engine.handle(after * SECOND, Input::Tick);
        let read = reads(&outputs(&mut engine));
        assert_eq!(
            !read.is_empty(),
            is_sent,
            "{chunks} chunks, {baseline_bytes} baseline bytes, after {after} s: {read:?}"
        );
    }
}

#[test]
fn repeated_request_shares_the_pending_signature() {
    let mut engine = engine_of(0, 1);
    receiving(&mut engine);
    let (target, size, baseline) = (TargetState::Open(FileId(5)), CHUNK, BASELINE);
    let announced = OpenedObject { object: 2, target, size, held: Vec::new(), baseline };
    engine.handle(1, Input::TargetOpened { job: REMOTE_JOB, opened: announced });
    outputs(&mut engine);
    sent_kinds(&mut engine, 0);
    let (job, object, seed) = (REMOTE_JOB, 2, 6);
    let signs = |engine: &mut Engine| {
        let request = SignatureRequest { object, seed };
        let requested = inject(engine, 0, FrameKind::SignatureRequest, job, 1, &request);
        requested.contains(&Output::Sign { job, object, seed })
    };
    assert!(signs(&mut engine));
    assert!(!signs(&mut engine), "it is being signed");
    engine.handle(1, Input::Signed { job, object, signature: vec![7; 40] });
    outputs(&mut engine);
    let emitted = sent_kinds(&mut engine, 0);
    assert_eq!(emitted.iter().filter(|emitted| emitted.0 == FrameKind::Signature).count(), 1, "{emitted:?}");
    assert!(signs(&mut engine), "the reply may have been lost");
}

/// The sender repeats these requests if the `ObjectDone` that reported the failure was lost with its lane.
#[test]
fn a_request_about_a_failed_object_is_answered_with_the_failure() {
    let mut engine = engine_of(0, 1);
    receiving(&mut engine);
    let (job, object, seed) = (REMOTE_JOB, 2, 6);
    let (target, size, baseline) = (TargetState::Refused(ErrorCode::Io), CHUNK, BASELINE);
    let opened = OpenedObject { object, target, size, held: Vec::new(), baseline };
    engine.handle(1, Input::TargetOpened { job, opened });
    outputs(&mut engine);
    sent_kinds(&mut engine, 0);
    let reports_failure =
        |engine: &mut Engine| sent_kinds(engine, 0).iter().any(|emitted| emitted.0 == FrameKind::ObjectDone);
    inject(&mut engine, 0, FrameKind::SignatureRequest, job, 1, &SignatureRequest { object, seed });
    assert!(reports_failure(&mut engine), "a signature request");
    let request = CompareRequest { object, offset: 0, seed, entries: &[0; SEGMENT_ENTRY_BYTES] };
    inject(&mut engine, 0, FrameKind::CompareRequest, job, 1, &request);
    assert!(reports_failure(&mut engine), "a comparison request");
}

#[test]
fn a_proposed_original_is_prepared_once_the_receiver_confirms_it() {
    let mut engine = engine_of(0, 1);
    let opened = ObjectOpened { object: 1, held: false, chunks: ChunkRanges::NONE, baseline: BASELINE };
    sending_to(&mut engine, 1, &opened);
    let original = BaselineHint::Original(7).with_length(CHUNK);
    engine.handle(1, Input::ProposeOriginal { job: JOB, object: 1, original });
    outputs(&mut engine);
    assert!(sent_kinds(&mut engine, 0).contains(&(FrameKind::ObjectOpened, 1)));
    let prepares = [BASELINE, original, original].map(|baseline| {
        let emitted =
            inject(&mut engine, 0, FrameKind::ObjectOpened, JOB, 1, &ObjectOpened { baseline, ..opened });
        emitted.iter().any(|output| matches!(output, Output::Prepare { .. }))
    });
    assert_eq!(prepares, [false, true, false]);
}
