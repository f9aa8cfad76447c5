//! Test packets for every path through the header parser, with the expected results. `parse.rs` runs them on the host,
//! and the dataplane's eBPF tests run them in the kernel.

/// A packet and its expected result.
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) bytes: Vec<u8>,
    pub(crate) expected: Expected,
}

/// How far headers can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expected {
    /// From port 40000 to 7000 of this protocol, with [`DSCP`].
    Ports(u8),
    /// IP with [`DSCP`] and no ports.
    Ip,
    Fragment,
    NotIp,
    Odd,
}

/// The DSCP of every IP packet here.
pub(crate) const DSCP: u8 = 10;

/// One packet for each path through the parser.
pub(crate) fn cases() -> Vec<Case> {
    let case = |name, bytes: Vec<u8>, expected| Case { name, bytes, expected };
    let four = |bytes: &[u8]| ethernet(&[], IPV4, bytes);
    let six = |bytes: &[u8]| ethernet(&[], IPV6, bytes);
    let changed = |mut bytes: Vec<u8>, at: usize, value: u8| {
        bytes[at] = value;
        bytes
    };
    let most = vec![(60, 8); 4];
    let more = vec![(60, 8); 5];
    let (tcp4, tcp6) = (ipv4(6, 0, &tcp()), ipv6(6, &tcp()));
    vec![
        case("IPv4, TCP", four(&tcp4), Expected::Ports(6)),
        case("IPv4 with options", four(&ipv4(6, 40, &tcp())), Expected::Ports(6)),
        case("IPv4, UDP", four(&ipv4(17, 0, &udp(8))), Expected::Ports(17)),
        case("IPv6, TCP", six(&tcp6), Expected::Ports(6)),
        case("IPv6, UDP", six(&ipv6(17, &udp(8))), Expected::Ports(17)),
        case("a VLAN", ethernet(&[0x8100], IPV4, &tcp4), Expected::Ports(6)),
        case("a VLAN in another", ethernet(&[0x88a8, 0x8100], IPV6, &tcp6), Expected::Ports(6)),
        case("an old VLAN in another", ethernet(&[0x9100, 0x8100], IPV4, &tcp4), Expected::Ports(6)),
        case(
            "IPv6 with extensions",
            six(&extended(&[(0, 8), (60, 24), (43, 16)], 6, &tcp())),
            Expected::Ports(6),
        ),
        case("as many extensions as are followed", six(&extended(&most, 6, &tcp())), Expected::Ports(6)),
        case("a total length of 0", four(&changed(changed(tcp4.clone(), 2, 0), 3, 0)), Expected::Ports(6)),
        case("IPv4, SCTP", four(&ipv4(132, 0, &tcp())), Expected::Ip),
        case("IPv6, ICMP", six(&ipv6(58, &[0; 8])), Expected::Ip),
        case("an authentication header", six(&extended(&[(51, 24)], 6, &tcp())), Expected::Ip),
        case("IPv4, first fragment", four(&changed(tcp4.clone(), 6, 0x20)), Expected::Fragment),
        case("IPv4, last fragment", four(&changed(tcp4.clone(), 7, 9)), Expected::Fragment),
        case("IPv6, fragment", six(&extended(&[(44, 8)], 6, &tcp())), Expected::Fragment),
        case(
            "IPv6, fragment behind options",
            six(&extended(&[(0, 8), (44, 8)], 6, &tcp())),
            Expected::Fragment,
        ),
        case("ARP", ethernet(&[], 0x0806, &[0; 28]), Expected::NotIp),
        case("too many VLANs", ethernet(&[0x8100; 3], IPV4, &tcp4), Expected::Odd),
        case("too many extensions", six(&extended(&more, 6, &tcp())), Expected::Odd),
        case("another version than the type", four(&tcp6), Expected::Odd),
        case("an impossible header length", four(&changed(tcp4.clone(), 0, 0x44)), Expected::Odd),
        case("a total length within the header", four(&changed(tcp4.clone(), 3, 19)), Expected::Odd),
        case("an impossible TCP header", four(&changed(tcp4.clone(), 32, 4 << 4)), Expected::Odd),
        case("an impossible UDP length", six(&ipv6(17, &udp(7))), Expected::Odd),
        case("IPv4, cut in TCP", four(&tcp4[..30]), Expected::Odd),
        case("IPv6, cut in TCP", six(&tcp6[..50]), Expected::Odd),
        case("IPv6, cut in an extension", six(&extended(&[(60, 24)], 6, &tcp())[..45]), Expected::Odd),
    ]
}

pub(crate) const IPV4: u16 = 0x0800;
pub(crate) const IPV6: u16 = 0x86dd;

pub(crate) fn ethernet(tags: &[u16], ether_type: u16, payload: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0x02; 12];
    for tag in tags {
        bytes.extend(tag.to_be_bytes());
        bytes.extend([0x00, 0x2a]);
    }
    bytes.extend(ether_type.to_be_bytes());
    bytes.extend(payload);
    bytes
}

pub(crate) fn tcp() -> Vec<u8> {
    let mut header = vec![0; 20];
    header[..2].copy_from_slice(&40000_u16.to_be_bytes());
    header[2..4].copy_from_slice(&7000_u16.to_be_bytes());
    header[12] = 5 << 4;
    header
}

pub(crate) fn udp(length: u16) -> Vec<u8> {
    let mut header = vec![0; 8];
    header[..2].copy_from_slice(&40000_u16.to_be_bytes());
    header[2..4].copy_from_slice(&7000_u16.to_be_bytes());
    header[4..6].copy_from_slice(&length.to_be_bytes());
    header
}

pub(crate) fn ipv4(protocol: u8, options: usize, payload: &[u8]) -> Vec<u8> {
    let length = 20 + options;
    let mut header = vec![0; length];
    header[0] = 0x40 | (length / 4) as u8;
    header[1] = DSCP << 2;
    header[2..4].copy_from_slice(&((length + payload.len()) as u16).to_be_bytes());
    header[8] = 64;
    header[9] = protocol;
    header[12..16].copy_from_slice(&[10, 0, 0, 1]);
    header[16..20].copy_from_slice(&[10, 0, 0, 2]);
    header.extend(payload);
    header
}

pub(crate) fn ipv6(next: u8, payload: &[u8]) -> Vec<u8> {
    let mut header = vec![0; 40];
    let class = u16::from(DSCP) << 2;
    header[0] = 0x60 | (class >> 4) as u8;
    header[1] = (class << 4) as u8;
    header[4..6].copy_from_slice(&(payload.len() as u16).to_be_bytes());
    header[6] = next;
    header[7] = 64;
    header[8..24].fill(1);
    header[24..40].fill(2);
    header.extend(payload);
    header
}

/// Builds a chain of the extension `headers`, each given as (protocol number, length in bytes), followed by `last`.
pub(crate) fn extended(headers: &[(u8, usize)], last: u8, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (place, &(_, length)) in headers.iter().enumerate() {
        let next = headers.get(place + 1).map_or(last, |&(number, _)| number);
        let mut header = vec![0; length];
        header[0] = next;
        header[1] = (length / 8 - 1) as u8;
        bytes.extend(header);
    }
    bytes.extend(payload);
    ipv6(headers.first().map_or(last, |&(number, _)| number), &bytes)
}
