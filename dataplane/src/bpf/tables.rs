//! Writes the classification tables, the class policies and the guard's rules. Traffic flows meanwhile, so entries are
//! updated one by one and the generation is incremented last.
use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;
use std::net::IpAddr;
use std::path::Path;

use aya::{
    Ebpf, Pod,
    maps::{Array, HashMap, MapError},
};
use dwcp_abi::bpf::{
    CGROUPS_MAP, Class, ClassPolicyWords, DSCP_LENGTH, DSCP_MAP, FQ_LENGTH, FQ_MAP, GUARD_MAP, GuardRules,
    GuardRulesWords, KNOWN_LENGTH, KNOWN_MAP, KNOWN_OVERFLOW_LENGTH_MAX, KNOWN_OVERFLOW_MAP, LOCAL_LENGTH,
    LOCAL_MAP, MARKS_MAP, POLICY_MAP, POLICY_STATE_MAP, PORT_OWN, PORT_PEER, PORTS_LENGTH, PORTS_MAP,
    PolicyStateWords, SELECTORS_LENGTH_MAX, TUPLES_MAP, USES_CGROUPS, USES_DEPARTURE, USES_DSCP, USES_MARKS,
    USES_TUPLES, address_words, fq_slot, known_slots, local_slots, mapped, port_position,
};

use super::{
    Policy, Selector, Unavailable, cgroup,
    sparse_array::{Maps, SparseArray},
};

/// The large arrays.
#[derive(Debug)]
pub(super) struct Arrays {
    ports: SparseArray<u64>,
    known: SparseArray<[u32; 4]>,
    local: SparseArray<[u32; 4]>,
    fq: SparseArray<u32>,
}

/// The desired contents of the tables.
#[derive(Debug, Default)]
struct Tables {
    /// Each word holds eight ports.
    ports: BTreeMap<u32, u64>,
    marks: BTreeMap<u32, u32>,
    cgroups: BTreeMap<u64, u32>,
    tuples: BTreeMap<[u32; 10], u32>,
    dscp: BTreeMap<u32, u32>,
}

impl Tables {
    fn set_port(&mut self, protocol: u8, port: u16, value: u8) {
        let (word, shift) = port_position(protocol, port);
        let word = self.ports.entry(word).or_default();
        *word = *word & !(0xff << shift) | u64::from(value) << shift;
    }
}

impl Arrays {
    pub(super) fn new(maps: Maps) -> Self {
        Self {
            ports: SparseArray::new(maps, PORTS_MAP, PORTS_LENGTH),
            known: SparseArray::new(maps, KNOWN_MAP, KNOWN_LENGTH),
            local: SparseArray::new(maps, LOCAL_MAP, LOCAL_LENGTH),
            fq: SparseArray::new(maps, FQ_MAP, FQ_LENGTH),
        }
    }

    /// Writes the peers' addresses. Returns how many went to the overflow table.
    ///
    /// # Errors
    /// [`Unavailable::Map`].
    pub(super) fn set_known(
        &mut self,
        ebpf: &mut Ebpf,
        known: &BTreeSet<IpAddr>,
    ) -> Result<u64, Unavailable> {
        let (slots, overflow) = assign_slots(known, known_slots);
        let overflow: BTreeMap<_, u32> = overflow.into_iter().map(|address| (address, 1)).collect();
        // Write the overflow table first, so that an address that moves into it is never missing from both.
        replace(ebpf, KNOWN_OVERFLOW_MAP, &overflow, KNOWN_OVERFLOW_LENGTH_MAX)?;
        self.known.set(ebpf, slots)?;
        Ok(overflow.len() as u64)
    }

    /// Writes the addresses of this host.
    ///
    /// # Errors
    /// [`Unavailable::Map`].
    pub(super) fn set_local(&mut self, ebpf: &mut Ebpf, local: &BTreeSet<IpAddr>) -> Result<(), Unavailable> {
        let (slots, overflow) = assign_slots(local, local_slots);
        if !overflow.is_empty() {
            tracing::debug!(addresses = overflow.len(), "too many local addresses for the guard's table");
        }
        self.local.set(ebpf, slots)
    }

    /// Writes the set of interfaces that honour departure times.
    ///
    /// # Errors
    /// [`Unavailable::Map`].
    pub(super) fn set_fq(&mut self, ebpf: &mut Ebpf, interfaces: &BTreeSet<u32>) -> Result<(), Unavailable> {
        self.fq.set(ebpf, interfaces.iter().map(|&index| (fq_slot(index), index)).collect())
    }
}

/// Writes `policy`; `own` lists the ports of the node's lanes. Returns a one-line warning for each selector that could
/// not be fully applied.
///
/// # Errors
/// [`Unavailable::Map`] if the object is from another version.
pub(super) fn write(
    ebpf: &mut Ebpf,
    policy: &Policy,
    own: &[(u16, Class)],
    arrays: &mut Arrays,
) -> Result<Vec<String>, Unavailable> {
    let (mut wanted, warnings) = gather(policy, own);
    arrays.ports.set(ebpf, std::mem::take(&mut wanted.ports))?;
    replace(ebpf, MARKS_MAP, &wanted.marks, SELECTORS_LENGTH_MAX)?;
    replace(ebpf, CGROUPS_MAP, &wanted.cgroups, SELECTORS_LENGTH_MAX)?;
    replace(ebpf, TUPLES_MAP, &wanted.tuples, SELECTORS_LENGTH_MAX)?;
    for code in 0..DSCP_LENGTH {
        set(ebpf, DSCP_MAP, code, wanted.dscp.get(&code).copied().unwrap_or(Class::Other.number()))?;
    }
    for (class, policy) in Class::ALL.into_iter().zip(&policy.classes) {
        let words: ClassPolicyWords = policy.words();
        set(ebpf, POLICY_MAP, class.number(), words)?;
    }
    let uses = uses(&wanted, policy);
    let table: Array<_, PolicyStateWords> = open(POLICY_STATE_MAP, ebpf.map(POLICY_STATE_MAP))?;
    let [_, generation] = table.get(&0, 0).map_err(|error| map_error(POLICY_STATE_MAP, &error))?;
    set::<PolicyStateWords>(ebpf, POLICY_STATE_MAP, 0, [uses, generation.wrapping_add(1)])?;
    Ok(warnings)
}

/// Writes the guard's rules. Port 0 disables the guard.
///
/// # Errors
/// [`Unavailable::Map`].
pub(super) fn write_guard(ebpf: &mut Ebpf, rules: &GuardRules) -> Result<(), Unavailable> {
    let words: GuardRulesWords = rules.words();
    set(ebpf, GUARD_MAP, 0, words)
}

/// Ids of the cgroups in the policy's selectors, in order. An id changes if the cgroup is recreated, as when a unit
/// starts.
pub(super) fn groups(policy: &Policy) -> Vec<Option<u64>> {
    let id = |selector: &Selector| {
        let Selector::Cgroup(path) = selector else { return None };
        Some(cgroup_id(path).ok())
    };
    policy.selectors.iter().filter_map(|(_, selector)| id(selector)).collect()
}

/// Puts each address in one of its two slots. Also returns the addresses that did not fit.
fn assign_slots(
    addresses: &BTreeSet<IpAddr>,
    slots_of: fn(&[u32; 4]) -> [u32; 2],
) -> (BTreeMap<u32, [u32; 4]>, Vec<[u32; 4]>) {
    let (mut slots, mut overflow) = (BTreeMap::new(), Vec::new());
    for address in addresses.iter().copied().map(words).filter(|address| *address != [0; 4]) {
        match slots_of(&address).into_iter().find(|slot| !slots.contains_key(slot)) {
            Some(slot) => drop(slots.insert(slot, address)),
            None => overflow.push(address),
        }
    }
    (slots, overflow)
}

/// Converts an address to the format of the maps.
pub(super) fn words(address: IpAddr) -> [u32; 4] {
    match address.to_canonical() {
        IpAddr::V4(address) => mapped(u32::from_ne_bytes(address.octets())),
        IpAddr::V6(address) => address_words(address.octets()),
    }
}

fn gather(policy: &Policy, own: &[(u16, Class)]) -> (Tables, Vec<String>) {
    let (mut wanted, mut warnings) = (Tables::default(), Vec::new());
    // Later entries win: configured selectors override peer ports, and the node's own ports override both.
    for &port in &policy.peer_ports {
        wanted.set_port(PROTOCOL_TCP, port, Class::Bulk.number() as u8 | PORT_OWN | PORT_PEER);
    }
    for (class, selector) in &policy.selectors {
        let number = class.number();
        match selector {
            Selector::Port { protocol, port } => wanted.set_port(*protocol, *port, number as u8),
            Selector::Dscp(code) => {
                wanted.dscp.insert(u32::from(*code), number);
            }
            Selector::Mark(mark) => {
                wanted.marks.insert(*mark, number);
            }
            Selector::Connection(key) => {
                wanted.tuples.insert(key.words(), number);
            }
            Selector::Cgroup(path) => match cgroup_id(path) {
                Ok(id) => {
                    wanted.cgroups.insert(id, number);
                    let settings = &policy.classes[*class as usize];
                    if settings.flow_bytes_per_s != 0 || settings.congestion != 0 {
                        warnings.push(format!(
                            "cgroup/{}: classifies packets, but cannot apply flow_rate and congestion of {}: \
                             select by a port, a mark or a DSCP",
                            path.display(),
                            class.name()
                        ));
                    }
                }
                Err(warning) => warnings.push(warning),
            },
        }
    }
    for &(port, class) in own {
        wanted.set_port(PROTOCOL_TCP, port, class.number() as u8 | PORT_OWN);
    }
    (wanted, warnings)
}

fn cgroup_id(path: &Path) -> Result<u64, String> {
    let directory = cgroup::directory(Some(path))?;
    cgroup::id(&directory).map_err(|error| format!("cgroup {}: {error}", directory.display()))
}

fn uses(wanted: &Tables, policy: &Policy) -> u64 {
    let departure = policy.classes.iter().any(|class| class.peer_bytes_per_s > 0);
    [
        (!wanted.tuples.is_empty(), USES_TUPLES),
        (!wanted.marks.is_empty(), USES_MARKS),
        (!wanted.cgroups.is_empty(), USES_CGROUPS),
        (!wanted.dscp.is_empty(), USES_DSCP),
        (departure, USES_DEPARTURE),
    ]
    .into_iter()
    .filter_map(|(is_used, bit)| is_used.then_some(bit))
    .sum()
}

/// Replaces the contents of a hash map with `wanted`. Entries beyond `max` are skipped with a warning.
fn replace<K: Pod + Ord + Hash, V: Pod>(
    ebpf: &mut Ebpf,
    name: &'static str,
    wanted: &BTreeMap<K, V>,
    max: u32,
) -> Result<(), Unavailable> {
    let fail = |error: &MapError| map_error(name, error);
    if wanted.len() > max as usize {
        tracing::warn!(map = name, entries = wanted.len(), max, "more entries than the table holds");
    }
    let mut table: HashMap<_, K, V> = open(name, ebpf.map_mut(name))?;
    let old: Vec<K> = table.keys().filter_map(Result::ok).take(max as usize).collect();
    for key in old.into_iter().filter(|old| !wanted.contains_key(old)) {
        table.remove(&key).map_err(|error| fail(&error))?;
    }
    for (key, value) in wanted.iter().take(max as usize) {
        table.insert(key, value, 0).map_err(|error| fail(&error))?;
    }
    Ok(())
}

fn set<V: Pod>(ebpf: &mut Ebpf, name: &'static str, index: u32, value: V) -> Result<(), Unavailable> {
    let mut table: Array<_, V> = open(name, ebpf.map_mut(name))?;
    table.set(index, value, 0).map_err(|error| map_error(name, &error))
}

/// Converts a map to its typed form.
pub(super) fn open<M, T>(name: &'static str, map: Option<M>) -> Result<T, Unavailable>
where
    T: TryFrom<M, Error = MapError>,
{
    let map = map.ok_or_else(|| Unavailable::Map { map: name, detail: "not in this object".into() })?;
    T::try_from(map).map_err(|error| map_error(name, &error))
}

pub(super) fn map_error(map: &'static str, error: &MapError) -> Unavailable {
    Unavailable::Map { map, detail: super::first_line(error) }
}

const PROTOCOL_TCP: u8 = 6;

#[cfg(test)]
mod tests {
    use super::*;
    use dwcp_abi::bpf::ClassPolicy;
    use std::net::Ipv4Addr;

    #[test]
    fn own_ports_keep_their_mark_whatever_the_policy_says() {
        let port = Selector::Port { protocol: 6, port: 9000 };
        let policy = Policy { selectors: vec![(Class::Control, port)], ..Policy::default() };
        let (wanted, warnings) = gather(&policy, &[(9000, Class::Bulk)]);
        let (word, shift) = port_position(6, 9000);
        assert_eq!(wanted.ports[&word] >> shift & 0xff, u64::from(Class::Bulk.number() as u8 | PORT_OWN));
        assert!(warnings.is_empty());
    }

    #[test]
    fn a_cgroup_selector_warns_that_it_cannot_pace() {
        let mut policy =
            Policy { selectors: vec![(Class::Tunnel, Selector::Cgroup("/".into()))], ..Policy::default() };
        let warnings = |policy: &Policy| gather(policy, &[]).1;
        if cgroup::directory(None).is_err() {
            return println!("skipped: no cgroup2");
        }
        assert!(warnings(&policy).is_empty());
        policy.classes[Class::Tunnel as usize].flow_bytes_per_s = 1;
        let messages = warnings(&policy);
        assert!(
            messages.len() == 1 && messages[0].contains("flow_rate and congestion of tunnel"),
            "{messages:?}"
        );
    }

    #[test]
    fn only_tables_in_use_are_enabled() {
        let mut policy = Policy::default();
        let bits = |policy: &Policy| uses(&gather(policy, &[]).0, policy);
        assert_eq!(bits(&policy), 0);
        policy.selectors = vec![(Class::Bulk, Selector::Mark(7)), (Class::Bulk, Selector::Dscp(46))];
        assert_eq!(bits(&policy), USES_MARKS | USES_DSCP);
        policy.classes[1] = ClassPolicy { peer_bytes_per_s: 1, ..ClassPolicy::default() };
        assert_eq!(bits(&policy), USES_MARKS | USES_DSCP | USES_DEPARTURE);
    }

    #[test]
    fn every_known_address_is_in_a_slot_or_the_overflow() {
        let numbers = 0x0a00_0000..0x0a00_0000 + 3000_u32;
        let addresses: BTreeSet<IpAddr> = numbers.map(|number| Ipv4Addr::from(number).into()).collect();
        let (slots, overflow) = assign_slots(&addresses, known_slots);
        assert_eq!(slots.len() + overflow.len(), 3000);
        assert!(overflow.len() < 600, "{} of 3000 did not find room in 8192 slots", overflow.len());
        for address in addresses.into_iter().map(words) {
            let is_present = known_slots(&address).iter().any(|slot| slots.get(slot) == Some(&address));
            assert!(is_present || overflow.contains(&address));
        }
    }

    #[test]
    fn selectors_and_own_ports_override_peer_ports() {
        let policy = Policy {
            peer_ports: BTreeSet::from([9443, 443, 9000]),
            selectors: vec![(Class::Tunnel, Selector::Port { protocol: 6, port: 443 })],
            ..Policy::default()
        };
        let (wanted, _) = gather(&policy, &[(9000, Class::Bulk)]);
        let value = |port| {
            let (word, shift) = port_position(6, port);
            (wanted.ports[&word] >> shift) as u8
        };
        let bulk = Class::Bulk.number() as u8;
        assert_eq!([value(9443), value(9000)], [bulk | PORT_OWN | PORT_PEER, bulk | PORT_OWN]);
        assert_eq!(value(443), Class::Tunnel.number() as u8);
    }

    #[test]
    fn addresses_of_both_versions_have_one_form() {
        let four = words("10.1.2.3".parse().unwrap());
        assert_eq!(four, words("::ffff:10.1.2.3".parse().unwrap()));
        assert_ne!(four, words("::10.1.2.3".parse().unwrap()));
    }
}
