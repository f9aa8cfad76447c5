//! A job's tree options, one bit each. The same word is used in commands to the dataplane, in [`crate::wire::JobOpen`] and
//! [`crate::wire::FetchRequest`], and in control's store. New options are appended.
use crate::codec::{CodecError, Encoded, Reader, Writer};
use crate::wire::hello::FEATURE_CHANGING_FILES;

/// A set of options.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TreeOptions(u32);

impl TreeOptions {
    /// No options: every file is sent.
    pub const NONE: Self = Self(0);
    /// Skip files whose size and modification time match.
    pub const SKIP_UNCHANGED: Self = Self(1);
    /// Delete extraneous entries inside the directories that were sent.
    pub const DELETE: Self = Self(2);

    /// Count and list the changes without writing, deleting or sending data.
    pub const DRY_RUN: Self = Self(4);
    /// Skip files whose content matches, regardless of their time.
    pub const CHECKSUM: Self = Self(8);
    /// Preserve hard links.
    pub const HARD_LINKS: Self = Self(16);
    /// Preserve extended attributes.
    pub const XATTRS: Self = Self(32);
    /// Preserve access control lists.
    pub const ACLS: Self = Self(64);
    /// Preserve owners and set-user-ID bits.
    pub const OWNER: Self = Self(128);
    /// Preserve groups.
    pub const GROUP: Self = Self(256);
    /// Map owners and groups by number instead of by name.
    pub const NUMERIC_IDS: Self = Self(512);
    /// Transfer device files.
    pub const DEVICES: Self = Self(1024);
    /// Transfer named pipes and sockets.
    pub const SPECIALS: Self = Self(2048);
    /// Verify data by the CRC-32C of each chunk and pack instead of BLAKE3. The dataplane that starts the job sets this
    /// for plaintext lanes. An attacker who can modify data there can also modify the digest, so both methods detect
    /// only accidental corruption.
    pub const CRC32C: Self = Self(4096);
    /// Transfer one file in parts ([`crate::wire::StreamPart`]), because its source or destination is a process.
    pub const STREAM: Self = Self(8192);
    /// Do not cross mount points in a source. Each is sent as an empty directory.
    pub const ONE_FILE_SYSTEM: Self = Self(16384);
    /// The job's `filters` field starts with [`crate::wire::Safeguards`].
    pub const SAFEGUARDS: Self = Self(1 << 15);
    /// The job's `filters` field has [`crate::wire::SyncOptions`].
    pub const SYNC: Self = Self(1 << 20);
    /// The job does not complete the data of its command, so the receiver runs no hook.
    pub const INTERMEDIATE: Self = Self(1 << 21);
    /// Write into the block devices at the destination, and replace none. The job also has
    /// [`crate::wire::SyncFlag::Inplace`].
    pub const WRITE_DEVICES: Self = Self(1 << 22);
    /// As [`crate::wire::SyncFlag::InOrder`].
    pub const IN_ORDER: Self = Self(1 << 23);
    /// As [`crate::wire::SyncFlag::MakeRoom`].
    pub const MAKE_ROOM: Self = Self(1 << 24);
    /// This attempt writes no file. It only frees space, and ends with [`crate::wire::CauseKind::SpaceFreed`] or
    /// [`crate::wire::CauseKind::NothingFreed`]. Without the next bit, it is the first pass of `--delete-before`.
    pub const ONLY_FREES: Self = Self(1 << 25);
    /// If the disk fills up, the job's owner starts an attempt that has both this bit and the previous one.
    pub const FREES_WHEN_FULL: Self = Self(1 << 26);
    /// The bits that select a pass.
    pub const PASSES: Self = Self(Self::ONLY_FREES.0 | Self::FREES_WHEN_FULL.0);

    /// The job's owner has pinned its roots before this attempt, so it must refuse the attempt if it lacks those pins.
    pub const OWNER_PINNED: Self = Self(1 << 27);
    /// As [`Self::OWNER_PINNED`], for the owner's peer.
    pub const PEER_PINNED: Self = Self(1 << 28);
    /// With [`crate::wire::SyncFlag::Append`]: a file fails unless its existing copy is a prefix of it. A peer without
    /// [`FEATURE_CHANGING_FILES`] does not get this bit.
    pub const KEEPS_PREFIX: Self = Self(1 << 30);

    /// Every bit that has a meaning.
    const KNOWN: u32 = 65535
        | Self::SYNC.0
        | Self::INTERMEDIATE.0
        | Self::WRITE_DEVICES.0
        | Self::IN_ORDER.0
        | Self::MAKE_ROOM.0
        | Self::OWNER_PINNED.0
        | Self::PEER_PINNED.0
        | Self::PASSES.0
        | Self::KEEPS_PREFIX.0;

    /// Whether all of `options` are set.
    #[must_use]
    pub const fn has(self, options: Self) -> bool {
        self.0 & options.0 == options.0
    }

    /// These options, plus `options` if `wanted`.
    #[must_use]
    pub const fn with(self, options: Self, wanted: bool) -> Self {
        if wanted { Self(self.0 | options.0) } else { self }
    }

    /// These options, minus `options`.
    #[must_use]
    pub const fn without(self, options: Self) -> Self {
        Self(self.0 & !options.0)
    }

    /// These options, minus those that a peer with these features would refuse and can do without.
    #[must_use]
    pub const fn for_peer(self, features: u64) -> Self {
        if features & FEATURE_CHANGING_FILES == 0 { self.without(Self::KEEPS_PREFIX) } else { self }
    }

    /// The raw bits, for storage.
    #[must_use]
    pub const fn bits(self) -> u32 {
        self.0
    }

    /// Converts raw bits from the store or a message.
    ///
    /// # Errors
    /// [`CodecError::Unknown`] if an unknown bit is set, because an unknown option must not be ignored.
    pub const fn from_bits(bits: u32) -> Result<Self, CodecError> {
        if bits & !Self::KNOWN == 0 {
            Ok(Self(bits))
        } else {
            Err(CodecError::Unknown { field: "tree options", value: bits as u64 })
        }
    }
}

impl<'a> Encoded<'a> for TreeOptions {
    fn read(reader: &mut Reader<'a>) -> Result<Self, CodecError> {
        Self::from_bits(reader.u32()?)
    }

    fn write(&self, writer: &mut Writer<'_>) -> Result<(), CodecError> {
        writer.u32(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_options_are_refused() {
        let options = TreeOptions::NONE.with(TreeOptions::SKIP_UNCHANGED, true);
        assert!(options.has(TreeOptions::SKIP_UNCHANGED) && options.has(TreeOptions::NONE));
        assert!(!TreeOptions::NONE.with(TreeOptions::SKIP_UNCHANGED, false).has(TreeOptions::SKIP_UNCHANGED));
        let mut bytes = [0; 4];
        options.encode(&mut bytes).unwrap();
        assert_eq!(TreeOptions::decode(&bytes), Ok(options));
        assert!(TreeOptions::decode(&[0, 0, 0, 0x80]).is_err());
    }
}
