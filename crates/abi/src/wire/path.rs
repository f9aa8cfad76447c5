//! How the two ends of a lane agree on its network path. Addresses cannot identify a path, because a NAT or a proxy
//! changes them.
use crate::codec::{CodecError, Encoded, Reader, Writer, records};

records! {
    /// The last field of `Hello` and `Welcome`. Releases up to 0.3.0 neither send nor read it.
    pub struct PathLabel {
        /// The dialler's number for the path; 0 if it has only one way to reach the acceptor without a relay. The
        /// acceptor repeats the number.
        pub number: u32,
        /// 1 = the sender of the message wants the path to carry data only while no other path works.
        pub is_standby: bool,
    }
}

impl Encoded<'_> for Option<PathLabel> {
    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        (reader.remaining() > 0).then(|| PathLabel::read(reader)).transpose()
    }

    fn write(&self, writer: &mut Writer<'_>) -> Result<(), CodecError> {
        self.map_or(Ok(()), |label| label.write(writer))
    }
}
