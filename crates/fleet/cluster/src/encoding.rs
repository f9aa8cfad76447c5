//! Encodes wire types into growable buffers.
use dwcp_abi::codec::{CodecError, Encoded};

/// Appends `value` to `bytes`. The caller has checked that each field fits its length prefix.
pub(crate) fn append<'a>(bytes: &mut Vec<u8>, value: &impl Encoded<'a>) {
    let (start, mut space) = (bytes.len(), 512);
    loop {
        bytes.resize(start + space, 0);
        match value.encode(&mut bytes[start..]) {
            Ok(length) => return bytes.truncate(start + length),
            Err(CodecError::BufferTooSmall) => space *= 4,
            Err(error) => unreachable!("field lengths are checked before encoding: {error}"),
        }
    }
}

/// Encodes `value`. The caller has checked that each field fits its length prefix.
pub(crate) fn to_vec<'a>(value: &impl Encoded<'a>) -> Vec<u8> {
    let mut bytes = Vec::new();
    append(&mut bytes, value);
    bytes
}
