//! Tests the eBPF header parser with valid and malformed packets.
mod frames;

use dwcp_abi::bpf::mapped;
use dwcp_ebpf::parse::{
    EXTENSIONS_MAX, Kind, PROTOCOL_TCP, PROTOCOL_UDP, Packet, ParseError, ParsedHeaders, Segment,
    VLAN_TAGS_MAX,
};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

use frames::{Case, DSCP, Expected, IPV4, IPV6, cases, ethernet, extended, ipv4, ipv6, tcp, udp};

/// A packet in memory. It reads like the kernel's `bpf_skb_load_bytes`: all of the bytes or none.
struct Frame<'a>(&'a [u8]);

impl Packet for Frame<'_> {
    fn bytes<const N: usize>(&self, offset: usize) -> Option<[u8; N]> {
        let end = offset.checked_add(N)?;
        self.0.get(offset..end)?.try_into().ok()
    }
}

/// The parser's result, with the endpoints only if they are valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Found {
    Segment(Segment),
    Ip { dscp: u8 },
    Fragment,
    NotIp,
    Malformed(ParseError),
}

fn read(bytes: &[u8]) -> Found {
    let ParsedHeaders { kind, segment } = dwcp_ebpf::parse::read(&Frame(bytes));
    match kind {
        // The offset depends on the headers, and has its own test.
        Kind::Segment => Found::Segment(Segment { payload_offset: 0, ..segment }),
        Kind::Ip => Found::Ip { dscp: segment.dscp },
        Kind::Fragment => Found::Fragment,
        Kind::NotIp => Found::NotIp,
        Kind::Malformed(oddity) => Found::Malformed(oddity),
    }
}

const IPV4_ENDS: [[u32; 4]; 2] =
    [mapped(u32::from_ne_bytes([10, 0, 0, 1])), mapped(u32::from_ne_bytes([10, 0, 0, 2]))];
const IPV6_ENDS: [[u32; 4]; 2] = [[0x0101_0101; 4], [0x0202_0202; 4]];
const TCP: Found = segment(PROTOCOL_TCP, IPV4_ENDS);
const TCP6: Found = segment(PROTOCOL_TCP, IPV6_ENDS);

const fn segment(protocol: u8, [source, destination]: [[u32; 4]; 2]) -> Found {
    Found::Segment(Segment {
        protocol,
        dscp: DSCP,
        source_port: 40000,
        destination_port: 7000,
        payload_offset: 0,
        source,
        destination,
    })
}

#[test]
fn every_case_parses_as_expected() {
    for Case { name, bytes, expected } in cases() {
        let found = match read(&bytes) {
            Found::Segment(segment) => {
                assert_eq!(
                    (segment.source_port, segment.destination_port, segment.dscp),
                    (40000, 7000, DSCP)
                );
                Expected::Ports(segment.protocol)
            }
            Found::Ip { dscp: DSCP } => Expected::Ip,
            Found::Ip { dscp } => panic!("{name}: DSCP {dscp}"),
            Found::Fragment => Expected::Fragment,
            Found::NotIp => Expected::NotIp,
            Found::Malformed(_) => Expected::Odd,
        };
        assert_eq!(found, expected, "{name}");
    }
}

#[test]
fn tcp_over_both_versions() {
    assert_eq!(read(&ethernet(&[], IPV4, &ipv4(6, 0, &tcp()))), TCP);
    assert_eq!(read(&ethernet(&[], IPV4, &ipv4(6, 40, &tcp()))), TCP);
    assert_eq!(read(&ethernet(&[], IPV6, &ipv6(6, &tcp()))), TCP6);
}

#[test]
fn a_pure_ack_has_no_payload_and_neither_syn_nor_fin_nor_rst() {
    const ACK: u8 = 0x10;
    let is_pure_ack = |flags: u8, option_bytes: u8, payload_bytes: usize| {
        let mut segment = tcp()[..20].to_vec();
        segment[12] = (5 + option_bytes / 4) << 4;
        segment[13] = flags;
        segment.resize(20 + usize::from(option_bytes) + payload_bytes, 1);
        let frames =
            [ethernet(&[], IPV4, &ipv4(6, 0, &segment)), ethernet(&[0x8100], IPV6, &ipv6(6, &segment))];
        frames.map(|frame| dwcp_ebpf::parse::read(&Frame(&frame)).segment.is_pure_ack(frame.len() as u32))
    };
    for option_bytes in [0, 12, 40] {
        assert_eq!(is_pure_ack(ACK, option_bytes, 0), [true; 2]);
        assert_eq!(is_pure_ack(ACK, option_bytes, 1), [false; 2]);
    }
    for flag in [0x01, 0x02, 0x04] {
        assert_eq!(is_pure_ack(ACK | flag, 12, 0), [false; 2]);
    }
}

#[test]
fn udp_has_ports_too() {
    for length in [8, 1400, 0] {
        let found = read(&ethernet(&[], IPV4, &ipv4(17, 0, &udp(length))));
        assert_eq!(found, segment(PROTOCOL_UDP, IPV4_ENDS), "{length}");
    }
    assert_eq!(read(&ethernet(&[0x8100], IPV6, &ipv6(17, &udp(8)))), segment(PROTOCOL_UDP, IPV6_ENDS));
    assert_eq!(read(&ethernet(&[], IPV4, &ipv4(17, 0, &udp(7)))), Found::Malformed(ParseError::HeaderLength));
    assert_eq!(read(&ethernet(&[], IPV6, &ipv6(17, &udp(8)[..7]))), Found::Malformed(ParseError::Truncated));
}

#[test]
fn vlan_tags_are_followed_up_to_two() {
    for tags in [&[0x8100][..], &[0x88a8, 0x8100], &[0x9100, 0x8100], &[0x8100, 0x8100]] {
        assert_eq!(read(&ethernet(tags, IPV4, &ipv4(6, 0, &tcp()))), TCP, "{tags:x?}");
        assert_eq!(read(&ethernet(tags, IPV6, &ipv6(6, &tcp()))), TCP6, "{tags:x?}");
    }
    let deep = vec![0x8100; VLAN_TAGS_MAX + 1];
    assert_eq!(read(&ethernet(&deep, IPV4, &ipv4(6, 0, &tcp()))), Found::Malformed(ParseError::VlanDepth));
}

#[test]
fn fragments_have_no_ports() {
    for field in [0x2000_u16, 0x0001, 0x1fff, 0x2001] {
        let mut packet = ipv4(6, 0, &tcp());
        packet[6..8].copy_from_slice(&field.to_be_bytes());
        assert_eq!(read(&ethernet(&[], IPV4, &packet)), Found::Fragment, "{field:x}");
    }
    let mut whole = ipv4(6, 0, &tcp());
    whole[6..8].copy_from_slice(&0x4000_u16.to_be_bytes());
    assert_eq!(read(&ethernet(&[], IPV4, &whole)), TCP, "don't-fragment is no fragment");
    assert_eq!(read(&ethernet(&[], IPV6, &extended(&[(44, 8)], 6, &tcp()))), Found::Fragment);
    assert_eq!(read(&ethernet(&[], IPV6, &extended(&[(0, 8), (44, 8)], 6, &tcp()))), Found::Fragment);
}

#[test]
fn extension_headers_are_followed_and_bounded() {
    assert_eq!(read(&ethernet(&[], IPV6, &extended(&[(0, 8), (60, 24), (43, 16)], 6, &tcp()))), TCP6);
    let most = vec![(60, 8); EXTENSIONS_MAX];
    assert_eq!(read(&ethernet(&[], IPV6, &extended(&most, 6, &tcp()))), TCP6);
    let more = vec![(60, 8); EXTENSIONS_MAX + 1];
    assert_eq!(
        read(&ethernet(&[], IPV6, &extended(&more, 6, &tcp()))),
        Found::Malformed(ParseError::ExtensionDepth)
    );
    // The parser does not follow an authentication header, so it does not read the bytes after it as ports.
    assert_eq!(read(&ethernet(&[], IPV6, &extended(&[(51, 24)], 6, &tcp()))), Found::Ip { dscp: 10 });
}

#[test]
fn other_protocols_have_their_dscp_only() {
    assert_eq!(read(&ethernet(&[], IPV4, &ipv4(132, 0, &tcp()))), Found::Ip { dscp: 10 });
    assert_eq!(read(&ethernet(&[], IPV6, &ipv6(58, &[0; 8]))), Found::Ip { dscp: 10 });
    assert_eq!(read(&ethernet(&[], 0x0806, &[0; 28])), Found::NotIp);
}

#[test]
fn inconsistent_headers_are_malformed() {
    let odd = |payload: &[u8], ether_type| read(&ethernet(&[], ether_type, payload));
    assert_eq!(odd(&ipv6(6, &tcp()), IPV4), Found::Malformed(ParseError::Version));
    assert_eq!(odd(&ipv4(6, 0, &tcp()), IPV6), Found::Malformed(ParseError::Version));
    let mut short_header = ipv4(6, 0, &tcp());
    short_header[0] = 0x44;
    assert_eq!(odd(&short_header, IPV4), Found::Malformed(ParseError::HeaderLength));
    let mut short_total = ipv4(6, 0, &tcp());
    short_total[2..4].copy_from_slice(&19_u16.to_be_bytes());
    assert_eq!(odd(&short_total, IPV4), Found::Malformed(ParseError::HeaderLength));
    let mut short_tcp = tcp();
    short_tcp[12] = 4 << 4;
    assert_eq!(odd(&ipv4(6, 0, &short_tcp), IPV4), Found::Malformed(ParseError::HeaderLength));
}

#[test]
fn offload_above_64_kib_writes_no_total_length() {
    let mut packet = ipv4(6, 0, &tcp());
    packet[2..4].copy_from_slice(&[0, 0]);
    assert_eq!(read(&ethernet(&[], IPV4, &packet)), TCP);
}

#[test]
fn every_cut_is_truncated_and_never_a_wrong_port() {
    let whole = [
        ethernet(&[0x88a8, 0x8100], IPV4, &ipv4(6, 8, &tcp())),
        ethernet(&[], IPV6, &extended(&[(0, 8), (60, 16)], 6, &tcp())),
    ];
    for (bytes, expected) in whole.into_iter().zip([TCP, TCP6]) {
        assert_eq!(read(&bytes), expected);
        // The parser does not read the last six bytes of the TCP header.
        for length in 0..bytes.len() - 6 {
            let reading = read(&bytes[..length]);
            assert_eq!(reading, Found::Malformed(ParseError::Truncated), "{length} of {} bytes", bytes.len());
        }
    }
}

#[test]
fn random_bytes_never_panic() {
    let mut random = SplitMix64::seed_from_u64(1);
    for round in 0..200_000_u32 {
        let mut bytes = Vec::new();
        for _ in 0..(round % 96) / 8 {
            bytes.extend(random.next_u64().to_le_bytes());
        }
        if bytes.len() > 15 {
            let kinds = [[0x08, 0x00, 0x45], [0x86, 0xdd, 0x60], [0x81, 0x00, 0x00], [0x08, 0x00, 0x4f]];
            bytes[12..15].copy_from_slice(&kinds[round as usize % kinds.len()]);
        }
        read(&bytes);
    }
}
