//! A codec and level, as requested from the encoder by the configuration or by [`crate::selector`].
use dwcp_abi::wire::BlockCodec;

/// A codec with a valid level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Choice {
    codec: BlockCodec,
    level: u8,
}

/// The codec does not support the requested level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{codec:?} has no level {level}")]
pub struct ChoiceError {
    /// The codec.
    pub codec: BlockCodec,
    /// The requested level.
    pub level: u8,
}

impl Choice {
    /// No compression.
    pub const RAW: Self = Self { codec: BlockCodec::Raw, level: 0 };
    /// LZ4.
    pub const LZ4: Self = Self { codec: BlockCodec::Lz4, level: 0 };
    /// Snappy.
    pub const SNAPPY: Self = Self { codec: BlockCodec::Snappy, level: 0 };
    /// Zstandard at its default level.
    pub const ZSTD_3: Self = Self { codec: BlockCodec::Zstd, level: 3 };

    /// Validates `level` against [`BlockCodec::levels`].
    ///
    /// # Errors
    /// Fails if the codec does not support the level.
    pub fn new(codec: BlockCodec, level: u8) -> Result<Self, ChoiceError> {
        if !codec.levels().contains(&level) {
            return Err(ChoiceError { codec, level });
        }
        Ok(Self { codec, level })
    }

    /// The codec.
    #[must_use]
    pub const fn codec(self) -> BlockCodec {
        self.codec
    }

    /// The level; 0 if the codec has no levels.
    #[must_use]
    pub const fn level(self) -> u8 {
        self.level
    }

    /// Zstandard at a level that is known to be valid.
    pub(crate) const fn zstd(level: u8) -> Self {
        assert!(level >= 1 && level <= dwcp_abi::wire::ZSTD_LEVEL_MAX);
        Self { codec: BlockCodec::Zstd, level }
    }
}
