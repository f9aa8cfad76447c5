//! Bounded lists, their encodings, and the phrases of releases up to 0.4.0.
use dwcp_abi::wire::{Entry, ErrorCode, WARNING_NAME};
use dwcp_outcome::released::{self, Origin};
use dwcp_outcome::{Cause, CauseKind, Notes, Side, entry, list};
use nix::errno::Errno;
use proptest::prelude::*;

/// Each row has the origin, the kind, the errno and the message.
fn phrases() -> impl Iterator<Item = Vec<&'static str>> {
    include_str!("released.txt")
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(|line| line.splitn(4, ' ').collect())
}

#[test]
fn released_phrases_have_their_kind_whatever_the_file_is_called() {
    let names: Vec<String> =
        phrases().map(|row| row[3].replace("<path>", "a")).chain(["a".to_owned()]).collect();
    for row in phrases() {
        for name in &names {
            let message = row[3].replace("<path>", name);
            let marked = |mark| row[3].replace("<path>: ", &format!("{name}:{mark}"));
            let causes = match row[0] {
                "note" => vec![released::note(&message)],
                "omitted" => vec![released::failure(&marked('\u{1e}'))],
                _ => vec![released::failure(&message), released::failure(&marked('\u{1f}'))],
            };
            for cause in causes {
                assert_eq!(cause.kind.name(), row[1], "{message}");
                assert_eq!(cause.errno, row[2].parse().ok(), "{message}");
                assert_eq!(cause.to_string(), message);
            }
        }
    }
}

#[test]
fn a_released_error_about_space_yields_the_whole_path() {
    let cause = released::failure("a: b: cannot write it: No space left on device; free space");
    assert_eq!(*cause.path, *b"a: b");
}

#[test]
fn error_numbers_are_those_of_the_system() {
    let mut recognised = 0;
    for number in 1..134 {
        let cause =
            released::failure(&format!("a: cannot read it: {}", Errno::from_raw(number.into()).desc()));
        assert!(cause.errno.is_none_or(|errno| errno == number), "{cause:?}");
        recognised += usize::from(cause.errno.is_some());
    }
    assert_eq!(recognised, 31);
}

#[test]
fn no_kind_of_note_displaces_another() {
    let kinds = || CauseKind::ALL.iter().copied().filter(|kind| kind.is_note());
    let mut notes = Notes::default();
    for kind in kinds() {
        (0..500).for_each(|number| notes.add(kind, &format!("{number:0>300}")));
    }
    let received = list::decode(&notes.to_bytes(), Origin::Notes);
    for kind in kinds() {
        assert_eq!(received.iter().filter(|note| note.kind == kind).map(|note| note.count).sum::<u32>(), 500);
    }
}

#[test]
fn a_full_list_still_takes_a_failure_of_another_kind() {
    let mut causes = Vec::new();
    for name in [b"a", b"a", b"b", b"c"] {
        list::add(&mut causes, Cause::new(CauseKind::Vanished, "gone").with_entry(name), 2);
    }
    list::add(&mut causes, Cause::new(CauseKind::Io, "bad").with_entry(b"d"), 2);
    assert_eq!(released::write(&causes), "a:\u{1e}gone\nb:\u{1e}gone\nd:\u{1f}bad");
}

#[test]
fn a_kind_of_a_later_version_is_read_as_its_general_kind() {
    let mut bytes = list::encode(&[Cause::new(CauseKind::Vanished, "")], 100);
    bytes[1] = 127;
    assert_eq!(list::decode(&bytes, Origin::Failures)[0].kind, CauseKind::LeftOut);
}

#[test]
fn the_manual_lists_every_kind() {
    let page = include_str!("../../../../docs/causes.md");
    for kind in CauseKind::ALL {
        assert!(page.contains(&format!("`{}`", kind.name())), "{kind:?}");
    }
}

fn cause() -> impl Strategy<Value = Cause> {
    let path = prop::collection::vec(any::<u8>(), 1..600);
    (prop::sample::select(&CauseKind::ALL[1..]), 0..3, path, "[a-zé:; ]{0,300}").prop_map(
        |(kind, errno, path, reason)| {
            Cause::new(kind, reason).with_errno(errno).with_entry(&path).at(Side::Sender)
        },
    )
}

proptest! {
    #[test]
    fn a_bounded_list_keeps_every_kind(causes in prop::collection::vec(cause(), 0..20), limit in 400..9000_usize) {
        prop_assert_eq!(&list::decode(&list::encode(&causes, 1 << 20), Origin::Failures), &causes);
        let bytes = list::encode(&causes, limit);
        let decoded = list::decode(&bytes, Origin::Failures);
        prop_assert!(bytes.len() <= limit);
        prop_assert!(causes.iter().all(|cause| decoded.iter().any(|kept| kept.is_like(cause))));
    }

    #[test]
    fn an_entry_carries_its_cause(cause in cause()) {
        let (header, text) = entry::write(&cause);
        let name = if cause.kind.is_note() { WARNING_NAME } else { &cause.path };
        let read = entry::read(&Entry { header, name, extra: b"", content: text.as_bytes() });
        prop_assert_eq!(read.kind, cause.kind);
        if !cause.kind.is_note() { prop_assert_eq!(read, Cause { is_relayed: true, ..cause }); }
    }

    #[test]
    fn untrusted_input_yields_printable_messages(
        records in prop::collection::vec(prop_oneof![4 => Just(0), 2 => 0..12_u8, 1 => any::<u8>()], 0..200),
        text in r"(: |; |cannot |No space left on device|make room | \(at the sender\)|:\x1f|\n|\\|.){0,12}",
    ) {
        for origin in [Origin::Failures, Origin::Notes, Origin::CompletePart, Origin::Code(ErrorCode::NoSpace)] {
            for cause in list::decode(&records, origin).into_iter().chain(list::decode(text.as_bytes(), origin)) {
                prop_assert!(!cause.to_string().contains(char::is_control));
            }
        }
    }
}
