//! Trains and evaluates Zstandard dictionaries for small, similar objects. The caller stores and exchanges them; blocks
//! reference them by content ID.
use dwcp_abi::wire::ContentId;
use zstd_safe::{CCtx, CDict, DDict};

use crate::content_id;

/// A validated dictionary.
pub struct Dictionary {
    id: ContentId,
    bytes: Box<[u8]>,
    decoder: DDict<'static>,
}

/// A dictionary could not be trained or loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DictionaryError {
    /// Too long, or not in Zstandard's format.
    #[error(
        "invalid dictionary of {length} bytes: expected Zstandard format and at most {DICTIONARY_BYTES_MAX} bytes"
    )]
    Invalid {
        /// Bytes given.
        length: usize,
    },
    /// The samples are too few or too short for training.
    #[error("{samples} samples of {bytes} bytes are too few to train a dictionary")]
    TooFew {
        /// Samples given.
        samples: usize,
        /// Their total size.
        bytes: usize,
    },
    /// The new dictionary did not shrink the held-out samples enough.
    #[error("dictionary gains too little: held-out samples take {with} bytes with it and {without} without")]
    NoGain {
        /// Compressed size with the new dictionary.
        with: usize,
        /// Compressed size with the current dictionary or with none, whichever is smaller.
        without: usize,
    },
}

impl Dictionary {
    /// Loads a dictionary from a peer or from disk.
    ///
    /// # Errors
    /// [`DictionaryError::Invalid`] if it exceeds [`DICTIONARY_BYTES_MAX`] or is not in Zstandard's format.
    pub fn new(bytes: &[u8]) -> Result<Self, DictionaryError> {
        let invalid = DictionaryError::Invalid { length: bytes.len() };
        if bytes.len() > DICTIONARY_BYTES_MAX || zstd_safe::get_dict_id_from_dict(bytes).is_none() {
            return Err(invalid);
        }
        let decoder = DDict::try_create(bytes).ok_or(invalid)?;
        CDict::try_create(bytes, EVALUATION_LEVEL).ok_or(invalid)?;
        Ok(Self { id: content_id(bytes), bytes: bytes.into(), decoder })
    }

    /// The content ID.
    #[must_use]
    pub const fn id(&self) -> ContentId {
        self.id
    }

    /// Its content, to be sent or stored.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Bytes of memory held.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.bytes.len() + self.decoder.sizeof()
    }

    pub(crate) const fn decoder(&self) -> &DDict<'static> {
        &self.decoder
    }
}

/// A dictionary prepared for encoding at one level.
pub struct PreparedDictionary {
    id: ContentId,
    level: u8,
    encoder: CDict<'static>,
}

impl PreparedDictionary {
    /// Prepares the dictionary for `level`, which is clamped to Zstandard's range.
    #[must_use]
    pub fn new(dictionary: &Dictionary, level: u8) -> Option<Self> {
        let level = level.clamp(1, dwcp_abi::wire::ZSTD_LEVEL_MAX);
        let encoder = CDict::try_create(&dictionary.bytes, i32::from(level))?;
        Some(Self { id: dictionary.id, level, encoder })
    }

    /// The dictionary's content ID.
    #[must_use]
    pub const fn id(&self) -> ContentId {
        self.id
    }

    /// Zstandard's level.
    #[must_use]
    pub const fn level(&self) -> u8 {
        self.level
    }

    /// Bytes of memory held.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.encoder.sizeof()
    }

    pub(crate) const fn encoder(&self) -> &CDict<'static> {
        &self.encoder
    }
}

impl std::fmt::Debug for Dictionary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dictionary").field("id", &self.id).field("length", &self.bytes.len()).finish()
    }
}

/// Trains a dictionary on four fifths of `samples`. It is accepted if it compresses the rest at least 3 % better than
/// both `current` and no dictionary. Its size is 1 % of the samples' total, clamped to 4 to 64 KiB, because a
/// dictionary that the samples cannot fill performs worse.
///
/// # Errors
/// [`DictionaryError::TooFew`] or [`DictionaryError::NoGain`].
pub fn train(samples: &[&[u8]], current: Option<&Dictionary>) -> Result<Dictionary, DictionaryError> {
    let samples: Vec<&[u8]> =
        samples.iter().copied().filter(|sample| sample.len() <= SAMPLE_BYTES_MAX).collect();
    let held_out = |at: &usize| at % HOLD_OUT == HOLD_OUT - 1;
    let bytes: usize = samples.iter().map(|sample| sample.len()).sum();
    let too_few = DictionaryError::TooFew { samples: samples.len(), bytes };
    if samples.len() < SAMPLES_MIN || bytes < 100 * SIZE_MIN {
        return Err(too_few);
    }
    let (mut training_set, mut sizes) = (Vec::new(), Vec::new());
    for (_, sample) in samples.iter().enumerate().filter(|(at, _)| !held_out(at)) {
        training_set.extend_from_slice(sample);
        sizes.push(sample.len());
    }
    let size = (bytes / 100).clamp(SIZE_MIN, SIZE_MAX);
    let mut content = Vec::with_capacity(size);
    zstd_safe::train_from_buffer(&mut content, &training_set, &sizes).map_err(|_| too_few)?;
    let trained = Dictionary::new(&content)?;
    let test_set = || samples.iter().enumerate().filter(|(at, _)| held_out(at)).map(|(_, sample)| *sample);
    let (with, without) = (coded_bytes(test_set(), Some(&trained)), coded_bytes(test_set(), current));
    let least = coded_bytes(test_set(), None).min(without);
    if with * 100 > least * (100 - GAIN_PERCENT_MIN) {
        return Err(DictionaryError::NoGain { with, without: least });
    }
    Ok(trained)
}

/// Total size of the samples when each is compressed separately.
fn coded_bytes<'a>(samples: impl Iterator<Item = &'a [u8]>, dictionary: Option<&Dictionary>) -> usize {
    let mut context = CCtx::create();
    let prepared = dictionary.and_then(|dictionary| CDict::try_create(&dictionary.bytes, EVALUATION_LEVEL));
    let mut room = vec![0; zstd_safe::compress_bound(SAMPLE_BYTES_MAX)];
    let coded = |sample: &[u8]| {
        let coded = match &prepared {
            Some(prepared) => context.compress_using_cdict(&mut room[..], sample, prepared),
            None => context.compress(&mut room[..], sample, EVALUATION_LEVEL),
        };
        coded.unwrap_or(sample.len()).min(sample.len())
    };
    samples.map(coded).sum()
}

/// Longest dictionary accepted from a peer.
pub const DICTIONARY_BYTES_MAX: usize = 112 * 1024;

/// Longest training sample. Longer objects provide their own context and gain nothing from a dictionary.
pub const SAMPLE_BYTES_MAX: usize = 16 * 1024;
const SAMPLES_MIN: usize = 50;
const SIZE_MIN: usize = 4 * 1024;
const SIZE_MAX: usize = 64 * 1024;
const HOLD_OUT: usize = 5;
const GAIN_PERCENT_MIN: usize = 3;
const EVALUATION_LEVEL: i32 = 3;
