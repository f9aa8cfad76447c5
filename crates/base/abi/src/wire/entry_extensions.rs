//! The extension records of an entry with [`super::FLAG_EXTENSIONS`]: a list of tagged values, at most
//! [`EXTENSIONS_BYTES_MAX`] bytes in total. Most entries have none.
use super::ContentId;
use crate::codec::{CodecError, Encoded, codes, messages, read_each, records};

messages! {
    /// One extension record.
    pub enum EntryExtension<'a> {
        /// The file's digest, so that content which the receiver has is not sent.
        Digest(ContentDigest) = 1,
        /// An extended attribute.
        Attribute(Attribute<'a>) = 2,
        /// The owner's name at the sender.
        User(OwnerName<'a>) = 3,
        /// The group's name at the sender.
        Group(OwnerName<'a>) = 4,
        /// The type and device number of a special file.
        Node(Node) = 5,
        /// Previously sent content that resembles the file, under any name; the best match comes first. It follows all
        /// records above, because a node that does not know it stops reading there.
        Similar(ContentId) = 6,
        /// The allocated size of a sparse file at the sender. It is at least the file's size if the holes are
        /// preallocated. It follows all records above, because a node that does not know it stops reading there.
        Allocated(u64) = 7,
        /// Previously sent content that holds parts of the file that the other `Part` records lack. The receiver
        /// concatenates the contents that it has, in record order, into one baseline.
        /// `crates/transport/compression/src/concat_baseline.rs` defines how [`super::BaselineRef`] identifies that baseline. It follows
        /// all records above, because a node that does not know it stops reading there.
        Part(ContentId) = 8,
        /// The file has large holes, and the sender offers to verify it with a sparse digest
        /// (`crates/transport/engine/src/digest.rs`). The value is empty, or it is that digest and replaces `Digest`. It follows
        /// all records above, because a node that does not know it stops reading there.
        Sparse(&'a [u8]) = 16,
        /// The symbolic link or special file is a hard link to the entry with this path. It is the last record.
        FirstName(&'a [u8]) = 17,
        /// The file's access time. Only with [`super::SyncFlag::Atimes`].
        AccessTime(AccessTime) = 18,
        /// The offered file has the content of the entry with this path, which the job has sent. It comes with `Digest`.
        CopyOf(&'a [u8]) = 19,
        /// Only for [`super::EntryKind::StreamEnd`]: the exit status of the program that has written the stream. Unless it is
        /// present and 0, the data may be truncated, so the receiver keeps the file that the stream replaces.
        ExitStatus(u8) = 20,
        /// The content ID of an offered file, which the receiver compares only with the file that has the same name. Only
        /// for the files in the second bitmap of a reply; see [`super::OldVersionSignature`].
        Content(ContentId) = 21,
    }
}

codes! {
    /// The kind of a special file.
    pub enum NodeKind: u8 {
        /// A named pipe.
        Fifo = 1,
        /// A Unix socket.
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

    /// An extended attribute, which may be an access control list.
    pub struct Attribute<'a> {
        /// Such as `user.comment`; at most [`ATTRIBUTE_NAME_BYTES_MAX`] bytes.
        pub name: &'a [u8],
        /// Its value.
        pub value: &'a [u8],
    }

    /// The name of a user or group.
    pub struct OwnerName<'a> {
        /// The name.
        pub name: &'a [u8],
    }

    /// The time of a file's last access.
    pub struct AccessTime {
        /// Seconds since 1970.
        pub seconds: i64,
        /// Nanoseconds.
        pub nanoseconds: u32,
    }

    /// A special file.
    pub struct Node {
        /// The type of special file.
        pub kind: NodeKind,
        /// A device's major number.
        pub major: u32,
        /// A device's minor number.
        pub minor: u32,
    }
}

impl Attribute<'_> {
    /// The name of an empty marker attribute that precedes an entry's other attributes. The marker states that the
    /// sender has checked for `security.capability`. Without the marker, the receiver leaves `security.capability`
    /// unchanged. No real attribute has this name.
    pub const LISTED_CAPABILITY: &'static [u8] = b"security.";

    /// Replaces [`Attribute::LISTED_CAPABILITY`] if the sender has also listed all `trusted.*` attributes.
    pub const LISTED_TRUSTED: &'static [u8] = b"trusted.";

    /// The `mode` of a warning ([`super::WARNING_NAME`]) about privileged attributes, which receivers drop.
    pub const PRIVILEGED_NOTE_MODE: u32 = 1;

    /// As [`Attribute::PRIVILEGED_NOTE_MODE`], for a warning about ACLs or volumes.
    pub const ACL_NOTE_MODE: u32 = 2;

    /// The name of a pseudo-attribute for each user in an entry's ACLs, except for root. Its value is the ID as a
    /// little-endian `u32`, followed by the user's name at the sender if there is one.
    pub const ACL_USER: &'static [u8] = b"acl.user";

    /// As [`Attribute::ACL_USER`], for a group.
    pub const ACL_GROUP: &'static [u8] = b"acl.group";
}

/// Maximum total size of an entry's records. It equals the limit of one extended attribute (linux/limits.h,
/// `XATTR_SIZE_MAX`).
pub const EXTENSIONS_BYTES_MAX: usize = 64 * 1024;

/// Longest name of an attribute (linux/limits.h, `XATTR_NAME_MAX`).
pub const ATTRIBUTE_NAME_BYTES_MAX: usize = 255;

/// Maximum length of a user or group name, as in useradd(8).
pub const OWNER_NAME_BYTES_MAX: usize = 32;

/// Iterates over an entry's records, and stops after the first error.
///
/// # Errors
/// An item is a [`CodecError`] if the list is malformed.
pub fn extension_records(list: &[u8]) -> impl Iterator<Item = Result<EntryExtension<'_>, CodecError>> {
    read_each(list, EntryExtension::read)
}
