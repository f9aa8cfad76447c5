//! What an entry tells beside its header, where its [`super::FLAG_EXTRA`] says so: a list of records, each a tag and what it
//! stands for, at most [`EXTRA_BYTES_MAX`] together. Most entries have none.
use super::ContentId;
use crate::codec::{CodecError, Encoded, Reader, codes, messages, records};

messages! {
    /// One record.
    pub enum Extra<'a> {
        /// What is in a file, so that it is not sent where it is already.
        Digest(ContentDigest) = 1,
        /// An extended attribute.
        Attribute(Attribute<'a>) = 2,
        /// The owner's name at the sender.
        User(OwnerName<'a>) = 3,
        /// The group's.
        Group(OwnerName<'a>) = 4,
        /// What a special file stands for.
        Node(Node) = 5,
        /// What the receiver got before and a file is like, whatever that was called; the best first. Stands behind all
        /// above: a node that does not know it reads no further.
        Like(ContentId) = 6,
        /// Bytes that a file takes at the sender, where it has holes; not fewer than its size where room is kept for them.
        /// Stands behind all above, for the same reason.
        Allocated(u64) = 7,
        /// What the receiver got before and has parts of the file that the others named like this have not. What is there
        /// of them serves as one baseline, in this order ([`super::Held`] names it as `crates/hde/src/compound.rs` does).
        /// Stands last, for the same reason.
        Part(ContentId) = 8,
    }
}

codes! {
    /// The kind of a special file.
    pub enum NodeKind: u8 {
        /// A named pipe.
        Fifo = 1,
        /// The name of a socket.
        Socket = 2,
        /// A character device.
        Character = 3,
        /// A block device.
        Block = 4,
    }
}

records! {
    /// BLAKE3 of all bytes of a file, holes as zeros.
    pub struct ContentDigest {
        /// The digest.
        pub digest: [u8; 32],
    }

    /// An extended attribute; an access control list is one, too.
    pub struct Attribute<'a> {
        /// Such as `user.comment`; at most [`ATTRIBUTE_NAME_BYTES_MAX`] bytes.
        pub name: &'a [u8],
        /// Its value.
        pub value: &'a [u8],
    }

    /// A name in place of a number.
    pub struct OwnerName<'a> {
        /// At most [`OWNER_NAME_BYTES_MAX`] bytes.
        pub name: &'a [u8],
    }

    /// A special file.
    pub struct Node {
        /// Which kind.
        pub kind: NodeKind,
        /// Of a device: the driver.
        pub major: u32,
        /// Of a device: which of the driver's.
        pub minor: u32,
    }
}

impl Attribute<'_> {
    /// Name of an empty attribute that precedes the others of an entry and states that the sender has looked for
    /// `security.capability`. Without it the receiver leaves that attribute as it is. No real attribute has this name,
    /// and older nodes ignore it, as they ignore every name outside `user.*` and the ACLs.
    pub const LISTED_CAPABILITY: &'static [u8] = b"security.";

    /// Replaces [`Attribute::LISTED_CAPABILITY`] if the sender has also listed all `trusted.*` attributes.
    pub const LISTED_TRUSTED: &'static [u8] = b"trusted.";

    /// The `mode` of a note ([`super::NOTE_NAME`]) which says that the receiver ignored privileged attributes. Older
    /// nodes show it like any note; a node that knows these attributes drops it.
    pub const IGNORED_NOTE_MODE: u32 = 1;
}

/// Most bytes of an entry's records together: as many as one extended attribute may have (linux/limits.h,
/// `XATTR_SIZE_MAX`).
pub const EXTRA_BYTES_MAX: usize = 64 * 1024;

/// Longest name of an attribute (linux/limits.h, `XATTR_NAME_MAX`).
pub const ATTRIBUTE_NAME_BYTES_MAX: usize = 255;

/// Longest name of a user or a group: useradd(8) makes none that is longer.
pub const OWNER_NAME_BYTES_MAX: usize = 32;

/// Walks an entry's records; ends after the first error.
///
/// # Errors
/// Each item: any [`CodecError`] for a list that is damaged.
pub fn extras(list: &[u8]) -> impl Iterator<Item = Result<Extra<'_>, CodecError>> {
    let mut reader = Reader::new(list);
    core::iter::from_fn(move || {
        if reader.remaining() == 0 {
            return None;
        }
        let extra = Extra::read(&mut reader);
        if extra.is_err() {
            reader = Reader::new(&[]);
        }
        Some(extra)
    })
}
