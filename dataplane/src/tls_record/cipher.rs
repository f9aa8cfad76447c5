//! Seals and opens one record with the library that is faster on this CPU. Both produce the same bytes, so the two
//! sides of a lane need not use the same one. A build without the feature `aws-lc` has only ring.
#[cfg(feature = "aws-lc")]
use aws_lc_rs::aead as aws_lc;
use dwcp_sys::payload_counters::copy_payload;
use ring::aead as ring;

use super::{HEADER_LENGTH, RecordError, Suite};

/// The AEAD implementation. On a CPU with VAES, the right choice seals 16 KiB records about twice as fast.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Library {
    /// Uses AES on 256-bit vectors, but no wider. It works only in place, which costs one copy per record.
    Ring,
    /// Uses AES on 512-bit vectors, or else no vector AES at all. It writes directly to another buffer.
    #[cfg(feature = "aws-lc")]
    #[cfg_attr(not(any(test, target_arch = "x86_64")), expect(dead_code, reason = "only chosen on x86-64"))]
    AwsLc,
}

impl Library {
    /// On x86-64, ring is faster only with VAES but without AVX-512, which AWS-LC's `crypto_gcm_avx512_enabled` requires.
    /// Without VAES, both libraries run the same assembly code, and AWS-LC saves the copy.
    pub(super) fn fastest() -> Self {
        #[cfg(all(feature = "aws-lc", target_arch = "x86_64"))]
        if is_x86_feature_detected!("avx512vl")
            || !is_x86_feature_detected!("vaes")
            || !is_x86_feature_detected!("vpclmulqdq")
        {
            return Self::AwsLc;
        }
        Self::Ring
    }
}

/// Whether the cipher on this CPU copies each record, because it works only in place.
#[must_use]
pub fn cipher_copies() -> bool {
    Library::fastest() == Library::Ring
}

/// The key of one direction.
#[derive(Debug)]
pub(super) enum Key {
    Ring(Box<ring::LessSafeKey>),
    #[cfg(feature = "aws-lc")]
    AwsLc(aws_lc::LessSafeKey),
}

/// A record's nonce and additional data (its header).
#[derive(Clone, Copy)]
pub(super) struct Context {
    pub(super) nonce: [u8; 12],
    pub(super) header: [u8; HEADER_LENGTH],
}

impl Key {
    pub(super) fn new(library: Library, suite: Suite, bytes: &[u8]) -> Result<Self, RecordError> {
        Ok(match library {
            Library::Ring => {
                let algorithm = match suite {
                    Suite::Aes128Gcm => &ring::AES_128_GCM,
                    Suite::Aes256Gcm => &ring::AES_256_GCM,
                    Suite::ChaCha20Poly1305 => &ring::CHACHA20_POLY1305,
                };
                let key = ring::UnboundKey::new(algorithm, bytes).or(Err(RecordError::Library))?;
                Self::Ring(Box::new(ring::LessSafeKey::new(key)))
            }
            #[cfg(feature = "aws-lc")]
            Library::AwsLc => {
                let algorithm = match suite {
                    Suite::Aes128Gcm => &aws_lc::AES_128_GCM,
                    Suite::Aes256Gcm => &aws_lc::AES_256_GCM,
                    Suite::ChaCha20Poly1305 => &aws_lc::CHACHA20_POLY1305,
                };
                let key = aws_lc::UnboundKey::new(algorithm, bytes).or(Err(RecordError::Library))?;
                Self::AwsLc(aws_lc::LessSafeKey::new(key))
            }
        })
    }

    /// Fills `body`, whose length must be exactly that of the plaintext, content type and tag.
    pub(super) fn seal(
        &self,
        context: Context,
        plain: &[u8],
        content_type: u8,
        body: &mut [u8],
    ) -> Result<(), RecordError> {
        let Context { nonce, header } = context;
        match self {
            Self::Ring(key) => {
                let (inner, tag) = body.split_at_mut(plain.len() + 1);
                copy_payload(&mut inner[..plain.len()], plain);
                inner[plain.len()] = content_type;
                let (nonce, header) = (ring::Nonce::assume_unique_for_key(nonce), ring::Aad::from(header));
                let computed = key.seal_in_place_separate_tag(nonce, header, inner);
                tag.copy_from_slice(computed.or(Err(RecordError::Library))?.as_ref());
                Ok(())
            }
            #[cfg(feature = "aws-lc")]
            Self::AwsLc(key) => {
                let (sealed, rest) = body.split_at_mut(plain.len());
                let (nonce, header) =
                    (aws_lc::Nonce::assume_unique_for_key(nonce), aws_lc::Aad::from(header));
                key.seal_out_of_place_scatter(nonce, header, plain, sealed, &[content_type], rest)
                    .or(Err(RecordError::Library))
            }
        }
    }

    /// Fills `inner`, which must be exactly one tag shorter than `body`. After an error its contents must not be used.
    pub(super) fn open(
        &self,
        context: Context,
        body: &mut [u8],
        inner: &mut [u8],
    ) -> Result<(), RecordError> {
        let Context { nonce, header } = context;
        match self {
            Self::Ring(key) => {
                let (nonce, header) = (ring::Nonce::assume_unique_for_key(nonce), ring::Aad::from(header));
                copy_payload(inner, key.open_in_place(nonce, header, body).or(Err(RecordError::Forged))?);
                Ok(())
            }
            #[cfg(feature = "aws-lc")]
            Self::AwsLc(key) => {
                let (sealed, tag) = body.split_at(body.len() - super::TAG_LENGTH);
                let (nonce, header) =
                    (aws_lc::Nonce::assume_unique_for_key(nonce), aws_lc::Aad::from(header));
                key.open_separate_gather(nonce, header, sealed, tag, inner).or(Err(RecordError::Forged))
            }
        }
    }
}
