//! Parses packets from the TUN driver, and builds a new packet from a run of their segments. The kernel passes GSO
//! packets: one set of headers and the payload of many segments. The segment size is in the preceding
//! `struct virtio_net_hdr`. Payload checksums are never computed, because both ends offload them to the virtual device.
//! Called by `relay`; `direction` needs only the [`Shape`].
use std::net::Ipv4Addr;
use std::ops::Range;

/// How a packet divides into segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shape {
    header_bytes: u16,
    segment_payload_bytes: u16,
    payload_bytes: u32,
    kind: Kind,
}

/// Which headers must be rebuilt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// None: the packet is a single segment and is forwarded unchanged.
    Whole,
    Tcp,
    Udp,
}

/// The result of parsing a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Parsed {
    /// One or more segments from one end to the other.
    Packet(Shape),
    /// A multicast packet.
    Multicast,
    /// Not IP, or inconsistent headers.
    Malformed,
}

impl Shape {
    /// Describes a packet by its header length, payload per segment and total payload.
    #[must_use]
    pub fn new(header_bytes: u16, segment_payload_bytes: u16, payload_bytes: usize) -> Self {
        Self { header_bytes, segment_payload_bytes, payload_bytes: payload_bytes as u32, kind: Kind::Whole }
    }

    /// Segments on the wire, at least one.
    #[must_use]
    pub fn segments(&self) -> u16 {
        let segments = self.payload_bytes.div_ceil(u32::from(self.segment_payload_bytes).max(1));
        segments.clamp(1, u16::MAX.into()) as u16
    }

    /// Length of a segment on the wire, including IP headers.
    #[must_use]
    pub fn segment_bytes(&self, segment: u16) -> u64 {
        u64::from(self.header_bytes) + self.payload(segment, 1).len() as u64
    }

    /// The payload range of a run of segments.
    fn payload(&self, first: u16, count: u16) -> Range<usize> {
        let size = usize::from(self.segment_payload_bytes);
        let end = (usize::from(first) + usize::from(count)) * size;
        usize::from(first) * size..end.min(self.payload_bytes as usize)
    }
}

/// Parses a packet that starts with its `virtio_net_hdr`.
#[must_use]
pub fn parse(bytes: &[u8]) -> Parsed {
    let Some((virtual_header, packet)) = bytes.split_first_chunk() else { return Parsed::Malformed };
    let Some(is_multicast) = multicast(packet) else { return Parsed::Malformed };
    if is_multicast {
        return Parsed::Multicast;
    }
    shape(&VirtioNetHeader::parse(virtual_header), packet).map_or(Parsed::Malformed, Parsed::Packet)
}

/// The destination of an IPv4 packet that starts with its `virtio_net_hdr`.
#[must_use]
pub fn destination(bytes: &[u8]) -> Option<Ipv4Addr> {
    let packet = bytes.get(VirtioNetHeader::BYTES..)?;
    let address: [u8; 4] = packet.get(16..IPV4_BYTES)?.try_into().ok()?;
    (packet[0] >> 4 == 4).then(|| address.into())
}

/// Whether the destination is a multicast address; `None` if this is not an IP packet.
fn multicast(packet: &[u8]) -> Option<bool> {
    match packet.first()? >> 4 {
        4 if packet.len() >= IPV4_BYTES => Some(packet[16] >= 224),
        6 if packet.len() >= IPV6_BYTES => Some(packet[24] == 0xff),
        _ => None,
    }
}

fn shape(virtual_header: &VirtioNetHeader, packet: &[u8]) -> Option<Shape> {
    let kind = match virtual_header.segmentation & !SEGMENTATION_ECN {
        SEGMENTATION_NONE => {
            let length = u16::try_from(packet.len()).ok()?;
            return Some(Shape {
                header_bytes: length,
                segment_payload_bytes: 0,
                payload_bytes: 0,
                kind: Kind::Whole,
            });
        }
        SEGMENTATION_TCP4 | SEGMENTATION_TCP6 => Kind::Tcp,
        SEGMENTATION_UDP => Kind::Udp,
        _ => return None,
    };
    let transport = usize::from(virtual_header.checksum_start);
    let transport_bytes = match kind {
        Kind::Tcp => usize::from(*packet.get(transport + 12)? >> 4) * 4,
        Kind::Udp | Kind::Whole => UDP_BYTES,
    };
    let smallest = if packet[0] >> 4 == 4 { IPV4_BYTES } else { IPV6_BYTES };
    let header_bytes = transport + transport_bytes;
    let payload_bytes = packet.len().checked_sub(header_bytes).filter(|&bytes| bytes > 0)?;
    let is_valid = transport >= smallest
        && header_bytes <= HEADERS_BYTES_MAX
        && transport_bytes >= UDP_BYTES
        && (kind == Kind::Udp || transport_bytes >= TCP_BYTES)
        && virtual_header.segment_bytes > 0;
    is_valid.then_some(Shape {
        header_bytes: header_bytes as u16,
        segment_payload_bytes: virtual_header.segment_bytes,
        payload_bytes: payload_bytes as u32,
        kind,
    })
}

/// The headers of a run of segments, to be sent before the payload.
#[derive(Debug)]
pub struct Headers {
    bytes: [u8; VirtioNetHeader::BYTES + HEADERS_BYTES_MAX],
    length: usize,
}

impl Headers {
    /// Builds the headers for a run of segments. `bytes` starts with the packet's `virtio_net_hdr`, and the returned
    /// range is the run's payload within it.
    #[must_use]
    pub fn of_run(bytes: &[u8], shape: &Shape, first: u16, count: u16) -> (Self, Range<usize>) {
        let mut headers = Self { bytes: [0; _], length: VirtioNetHeader::BYTES };
        let packet = &bytes[VirtioNetHeader::BYTES..];
        if shape.kind == Kind::Whole {
            headers.bytes[..VirtioNetHeader::BYTES].copy_from_slice(&bytes[..VirtioNetHeader::BYTES]);
            return (
                headers,
                VirtioNetHeader::BYTES..VirtioNetHeader::BYTES + usize::from(shape.header_bytes),
            );
        }
        let header_bytes = usize::from(shape.header_bytes);
        let payload = shape.payload(first, count);
        headers.length += header_bytes;
        let (virtual_header, rest) = headers.bytes.split_at_mut(VirtioNetHeader::BYTES);
        let target = &mut rest[..header_bytes];
        target.copy_from_slice(&packet[..header_bytes]);
        let original = bytes.first_chunk().map(VirtioNetHeader::parse).unwrap_or_default();
        let transport = usize::from(original.checksum_start);
        match shape.kind {
            Kind::Tcp => rewrite_tcp(&mut target[transport..], shape, first, count),
            Kind::Udp => put(target, transport + 4, (UDP_BYTES + payload.len()) as u16),
            Kind::Whole => {}
        }
        rewrite_ip(target, header_bytes + payload.len(), first);
        let sum = pseudo_sum(target, shape.kind, header_bytes - transport + payload.len());
        put(target, transport + usize::from(original.checksum_offset), sum);
        let is_single = count == 1;
        let rebuilt = VirtioNetHeader {
            segmentation: if is_single { SEGMENTATION_NONE } else { original.segmentation },
            header_bytes: shape.header_bytes,
            segment_bytes: if is_single { 0 } else { original.segment_bytes },
            ..original
        };
        virtual_header.copy_from_slice(&rebuilt.encode());
        let start = VirtioNetHeader::BYTES + header_bytes;
        (headers, start + payload.start..start + payload.end)
    }

    /// The encoded headers.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// Advances the sequence number. CWR stays on the first segment, FIN and PSH on the last (RFC 9293, RFC 3168).
fn rewrite_tcp(tcp: &mut [u8], shape: &Shape, first: u16, count: u16) {
    let sequence = u32::from_be_bytes([tcp[4], tcp[5], tcp[6], tcp[7]]);
    let moved = sequence.wrapping_add(u32::from(first) * u32::from(shape.segment_payload_bytes));
    tcp[4..8].copy_from_slice(&moved.to_be_bytes());
    if first > 0 {
        tcp[13] &= !TCP_CWR;
    }
    if first + count < shape.segments() {
        tcp[13] &= !(TCP_FIN | TCP_PSH);
    }
}

/// Updates the length, the identification (which increments per segment) and the IP header checksum.
fn rewrite_ip(headers: &mut [u8], total_bytes: usize, first: u16) {
    if headers[0] >> 4 == 6 {
        put(headers, 4, (total_bytes - IPV6_BYTES) as u16);
        return;
    }
    put(headers, 2, total_bytes as u16);
    let identification = u16::from_be_bytes([headers[4], headers[5]]).wrapping_add(first);
    put(headers, 4, identification);
    put(headers, 10, 0);
    let header_bytes = usize::from(headers[0] & 15) * 4;
    let sum = !folded(words(&headers[..header_bytes.min(headers.len())]));
    put(headers, 10, sum);
}

/// The pseudo-header sum, which the checksum field holds when checksumming is offloaded (RFC 9293 §3.1).
fn pseudo_sum(headers: &[u8], kind: Kind, transport_bytes: usize) -> u16 {
    let addresses = if headers[0] >> 4 == 6 { &headers[8..40] } else { &headers[12..20] };
    let protocol = if kind == Kind::Tcp { PROTOCOL_TCP } else { PROTOCOL_UDP };
    folded(words(addresses) + protocol + transport_bytes as u64)
}

fn words(bytes: &[u8]) -> u64 {
    bytes.chunks(2).map(|pair| u64::from(pair[0]) << 8 | u64::from(*pair.get(1).unwrap_or(&0))).sum()
}

fn folded(mut sum: u64) -> u16 {
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    sum as u16
}

fn put(bytes: &mut [u8], at: usize, value: u16) {
    if let Some(place) = bytes.get_mut(at..at + 2) {
        place.copy_from_slice(&value.to_be_bytes());
    }
}

/// `struct virtio_net_hdr` (include/uapi/linux/virtio_net.h), little endian:
/// `flags:1 gso_type:1 hdr_len:2 gso_size:2 csum_start:2 csum_offset:2`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct VirtioNetHeader {
    flags: u8,
    segmentation: u8,
    header_bytes: u16,
    segment_bytes: u16,
    checksum_start: u16,
    checksum_offset: u16,
}

impl VirtioNetHeader {
    const BYTES: usize = dwcp_sys::tun::Tun::HEADER_BYTES;

    fn parse(bytes: &[u8; Self::BYTES]) -> Self {
        let word = |at: usize| u16::from_le_bytes([bytes[at], bytes[at + 1]]);
        Self {
            flags: bytes[0],
            segmentation: bytes[1],
            header_bytes: word(2),
            segment_bytes: word(4),
            checksum_start: word(6),
            checksum_offset: word(8),
        }
    }

    fn encode(&self) -> [u8; Self::BYTES] {
        let mut bytes = [self.flags, self.segmentation, 0, 0, 0, 0, 0, 0, 0, 0];
        let fields = [self.header_bytes, self.segment_bytes, self.checksum_start, self.checksum_offset];
        bytes[2..]
            .chunks_mut(2)
            .zip(fields)
            .for_each(|(place, field)| place.copy_from_slice(&field.to_le_bytes()));
        bytes
    }
}

const SEGMENTATION_NONE: u8 = 0;
const SEGMENTATION_TCP4: u8 = 1;
const SEGMENTATION_TCP6: u8 = 4;
const SEGMENTATION_UDP: u8 = 5;
const SEGMENTATION_ECN: u8 = 0x80;
const PROTOCOL_TCP: u64 = 6;
const PROTOCOL_UDP: u64 = 17;
const TCP_FIN: u8 = 0x01;
const TCP_PSH: u8 = 0x08;
const TCP_CWR: u8 = 0x80;
const IPV4_BYTES: usize = 20;
const IPV6_BYTES: usize = 40;
const TCP_BYTES: usize = 20;
const UDP_BYTES: usize = 8;
/// Enough for IPv6 with some extension headers and the longest TCP header.
const HEADERS_BYTES_MAX: usize = 256;

#[cfg(test)]
#[path = "packet_tests.rs"]
mod tests;
