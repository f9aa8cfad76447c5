//! The encoding of messages, records and signed data. Integers are fixed-width little-endian, each value has exactly
//! one encoding, and every length is checked before allocation.
//!
//! This module is independent of the protocols.
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::shared_bytes::Bytes;

/// A value with exactly one encoding.
pub trait Wire: Sized {
    /// Maximum length of a list of this type. Longer lists do not decode. The default of 0 allows only empty lists.
    const LIST_MAX: usize = 0;

    /// Appends the encoding.
    fn write(&self, out: &mut Vec<u8>);

    /// Decodes one value from the front of the input.
    ///
    /// # Errors
    /// [`WireError`] if the bytes are not a valid encoding.
    fn read(input: &mut Reader<'_>) -> Result<Self, WireError>;

    /// Returns the encoding in a new buffer.
    fn encoded(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.write(&mut out);
        out
    }

    /// Decodes a value from exactly these bytes.
    ///
    /// # Errors
    /// [`WireError`] if the encoding is invalid or has trailing bytes.
    fn decoded(bytes: &[u8]) -> Result<Self, WireError> {
        Self::read_last(&mut Reader::new(bytes))
    }

    /// Decodes a value from all remaining input.
    ///
    /// # Errors
    /// As [`decoded`](Self::decoded).
    fn read_last(input: &mut Reader<'_>) -> Result<Self, WireError> {
        let value = Self::read(input)?;
        if input.rest.is_empty() { Ok(value) } else { Err(WireError::Trailing) }
    }
}

/// A decoding error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WireError {
    /// The input ends inside a value.
    Short,
    /// Bytes remain after the value.
    Trailing,
    /// An invalid tag, flag or element order.
    Invalid,
    /// A list or blob exceeds its limit.
    TooLong,
}

/// A cursor over the bytes to decode.
#[derive(Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
    /// The shared buffer that ends with `rest`, if slices may reference it.
    whole: Option<&'a Bytes>,
}

impl Wire for Bytes {
    fn write(&self, out: &mut Vec<u8>) {
        (self.len() as u32).write(out);
        out.extend_from_slice(self);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        let length = u32::read(input)? as usize;
        if length > BLOB_BYTES_MAX {
            return Err(WireError::TooLong);
        }
        input.take_shared(length)
    }
}

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, whole: None }
    }

    /// Creates a reader whose blobs share the buffer instead of being copied.
    pub(crate) fn shared(bytes: &'a Bytes) -> Self {
        Self { rest: bytes, whole: Some(bytes) }
    }

    /// Takes the next `count` bytes, without copying if the buffer is shared.
    pub(crate) fn take_shared(&mut self, count: usize) -> Result<Bytes, WireError> {
        let taken = self.take(count)?;
        let Some(whole) = self.whole else { return Ok(taken.into()) };
        let end = whole.len() - self.rest.len();
        Ok(whole.slice(end - count..end))
    }

    /// Takes the next `count` bytes.
    ///
    /// # Errors
    /// [`WireError::Short`] if fewer remain.
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], WireError> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(WireError::Short)?;
        self.rest = rest;
        Ok(taken)
    }

    /// Returns the next byte without consuming it.
    pub(crate) fn peek(&self) -> Option<u8> {
        self.rest.first().copied()
    }

    /// How many bytes are left.
    #[must_use]
    pub fn left(&self) -> usize {
        self.rest.len()
    }
}

/// Maximum length of a blob, such as a batch, a snapshot part or a nested record.
pub const BLOB_BYTES_MAX: usize = 1 << 20;

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl Wire for $integer {
            const LIST_MAX: usize = 1024;

            fn write(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
                let bytes = input.take(size_of::<Self>())?;
                Ok(Self::from_le_bytes(bytes.try_into().map_err(|_| WireError::Short)?))
            }
        }
    )*};
}
integers!(u8, u16, u32, u64);

impl Wire for bool {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        match u8::read(input)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(WireError::Invalid),
        }
    }
}

impl<const N: usize> Wire for [u8; N] {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        input.take(N)?.try_into().map_err(|_| WireError::Short)
    }
}

impl Wire for Arc<[u8]> {
    fn write(&self, out: &mut Vec<u8>) {
        (self.len() as u32).write(out);
        out.extend_from_slice(self);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        let length = u32::read(input)? as usize;
        if length > BLOB_BYTES_MAX {
            return Err(WireError::TooLong);
        }
        Ok(input.take(length)?.into())
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn write(&self, out: &mut Vec<u8>) {
        debug_assert!(
            self.len() <= T::LIST_MAX,
            "a list of {} elements exceeds the decoder's limit",
            self.len()
        );
        (self.len() as u32).write(out);
        self.iter().for_each(|item| item.write(out));
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        let count = u32::read(input)? as usize;
        // Each element takes at least one byte, so a short message cannot cause a large allocation.
        if count > T::LIST_MAX || count > input.left() {
            return Err(WireError::TooLong);
        }
        let mut items = Vec::new();
        for _ in 0..count {
            items.push(T::read(input)?);
        }
        Ok(items)
    }
}

impl<T: Wire> Wire for Option<T> {
    fn write(&self, out: &mut Vec<u8>) {
        self.is_some().write(out);
        if let Some(value) = self {
            value.write(out);
        }
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        Ok(if bool::read(input)? { Some(T::read(input)?) } else { None })
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    const LIST_MAX: usize = A::LIST_MAX;

    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
        self.1.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        Ok((A::read(input)?, B::read(input)?))
    }
}

/// Defines a struct that is encoded as its fields in order.
macro_rules! wire_struct {
    ($(#[$meta:meta])* $vis:vis struct $name:ident $(list $max:literal)? {
        $($(#[$field_meta:meta])* $field_vis:vis $field:ident: $type:ty),* $(,)?
    }) => {
        $(#[$meta])*
        $vis struct $name {
            $($(#[$field_meta])* $field_vis $field: $type),*
        }

        impl $crate::wire::Wire for $name {
            $(const LIST_MAX: usize = $max;)?

            fn write(&self, out: &mut alloc::vec::Vec<u8>) {
                $($crate::wire::Wire::write(&self.$field, out);)*
            }

            fn read(
                input: &mut $crate::wire::Reader<'_>,
            ) -> Result<Self, $crate::wire::WireError> {
                Ok(Self { $($field: $crate::wire::Wire::read(input)?),* })
            }
        }
    };
}
pub(crate) use wire_struct;

/// Defines an enum that is encoded as a tag byte followed by the variant's value.
macro_rules! wire_enum {
    ($(#[$meta:meta])* $vis:vis enum $name:ident {
        $($(#[$variant_meta:meta])* $tag:literal => $variant:ident($type:ty)),* $(,)?
    }) => {
        $(#[$meta])*
        $vis enum $name {
            $($(#[$variant_meta])* $variant($type)),*
        }

        impl $crate::wire::Wire for $name {
            fn write(&self, out: &mut alloc::vec::Vec<u8>) {
                match self {
                    $(Self::$variant(value) => {
                        out.push($tag);
                        $crate::wire::Wire::write(value, out);
                    })*
                }
            }

            fn read(
                input: &mut $crate::wire::Reader<'_>,
            ) -> Result<Self, $crate::wire::WireError> {
                match <u8 as $crate::wire::Wire>::read(input)? {
                    $($tag => Ok(Self::$variant($crate::wire::Wire::read(input)?)),)*
                    _ => Err($crate::wire::WireError::Invalid),
                }
            }
        }
    };
}
pub(crate) use wire_enum;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_blobs_are_bounded_before_they_are_read() {
        let mut bytes = Vec::new();
        (u32::MAX).write(&mut bytes);
        assert_eq!(Vec::<u64>::decoded(&bytes), Err(WireError::TooLong));
        assert_eq!(Arc::<[u8]>::decoded(&bytes), Err(WireError::TooLong));
        let many = (1025_u32).encoded();
        assert_eq!(Vec::<u64>::decoded(&many), Err(WireError::TooLong));
    }

    #[test]
    fn non_canonical_encodings_are_rejected() {
        assert_eq!(bool::decoded(&[2]), Err(WireError::Invalid));
        assert_eq!(bool::decoded(&[1, 0]), Err(WireError::Trailing));
        assert_eq!(u32::decoded(&[1, 0]), Err(WireError::Short));
        let value = (Some(7_u64), alloc::vec![1_u16, 2]);
        assert_eq!(<(Option<u64>, Vec<u16>)>::decoded(&value.encoded()), Ok(value));
    }
}
