//! How the two ends of a lane agree on its network path. Addresses cannot identify a path, because a NAT or a proxy
//! changes them.
use crate::codec::{CodecError, Encoded, Reader, Writer};

/// The last field of `Hello` and `Welcome`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PathLabel {
    /// The dialler's number for the path; 0 if it has only one way to reach the acceptor without a relay. The acceptor
    /// repeats the number.
    pub number: u32,
    /// 1 = the sender of the message wants the path to carry data only while no other path works.
    pub is_standby: bool,
    /// The most that the sender of the message wants to receive through its uplink. The value 0 means no limit, and is
    /// not written.
    pub limit_bytes_per_s: u64,
}

impl Encoded<'_> for Option<PathLabel> {
    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        if reader.remaining() == 0 {
            return Ok(None);
        }
        let number = u32::read(reader)?;
        let is_standby = bool::read(reader)?;
        let has_limit = reader.remaining() >= size_of::<u64>();
        let limit_bytes_per_s = if has_limit { u64::read(reader)? } else { 0 };
        Ok(Some(PathLabel { number, is_standby, limit_bytes_per_s }))
    }

    fn write(&self, writer: &mut Writer<'_>) -> Result<(), CodecError> {
        let Some(label) = self else { return Ok(()) };
        label.number.write(writer)?;
        label.is_standby.write(writer)?;
        if label.limit_bytes_per_s == 0 { Ok(()) } else { label.limit_bytes_per_s.write(writer) }
    }
}
