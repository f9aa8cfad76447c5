//! Links for the simulator and for `bench varying`: from a specification, from a recording, or drawn from a seed.
use std::path::Path;

use dwcp_wan::loss::Loss;
use dwcp_wan::spec::{Buffer, read_trace};
use dwcp_wan::{DelayTrace, Spec, SpecError, Trace};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

/// Named links that each show one kind of trouble. The last one resembles LTE.
///
/// # Panics
/// Never, because the specifications are constant.
#[must_use]
pub fn named() -> Vec<(String, Link)> {
    let link = |text: &str| Link::symmetric(text).expect("the specification is valid");
    let with = |text: &str, trace: Option<Trace>, delays: Option<DelayTrace>| {
        let there = Spec { trace, delays, ..link(text).there };
        Link { back: there.clone(), there }
    };
    let route = DelayTrace::new(10_000_000_000, vec![0, 35_000_000, 35_000_000, 35_000_000]);
    let links = [
        ("steady", link("rate=30mbit,delay=20ms,buffer=550kib")),
        ("jitter", link("rate=60mbit,delay=7ms,loss=0.1%x6,buffer=1100kib").with_jitter(30e6, 0.3e6)),
        ("rerouted", with("rate=40mbit,delay=10ms,buffer=730kib", None, route.ok())),
        ("dips", with("delay=30ms,buffer=440kib", "0 48\n7 3\n10 0".parse().ok(), None)),
        ("policed", link("rate=200mbit,delay=20ms,police=20mbit+1mib")),
        ("cellular", with("rate=10mbit,delay=25ms,buffer=730kib", Draw::new(CELLULAR_SEED).rates(1), None)),
    ];
    links.into_iter().map(|(name, link)| (name.to_owned(), link)).collect()
}

/// The recordings in the directory that `DWCP_LINK_TRACES` names. Each is a file `NAME.rate`, which the emulator reads as
/// `trace`. A file `NAME.delay` beside it replaces the one-way delay of 25 ms. The buffer holds 500 packets.
///
/// # Errors
/// Fails if the directory or a recording cannot be read.
pub fn recorded() -> Result<Vec<(String, Link)>, SpecError> {
    let Ok(directory) = std::env::var("DWCP_LINK_TRACES") else { return Ok(Vec::new()) };
    let entries = std::fs::read_dir(&directory)
        .map_err(|error| SpecError::Trace(directory.clone(), error.to_string()))?;
    let mut names: Vec<String> = entries
        .filter_map(|entry| Some(entry.ok()?.file_name().to_str()?.strip_suffix(".rate")?.to_owned()))
        .collect();
    names.sort();
    let read = |name: String| {
        let file = |extension| Path::new(&directory).join(format!("{name}.{extension}"));
        let delays = file("delay").exists().then(|| read_trace(&file("delay"))).transpose()?;
        let there = Spec {
            trace: Some(read_trace(&file("rate"))?),
            delay_ns: if delays.is_some() { 0 } else { 25_000_000 },
            delays,
            buffer: Buffer::Bytes(500 * 1_500),
            ..Spec::default()
        };
        Ok((name, Link { back: there.clone(), there }))
    };
    names.into_iter().map(read).collect()
}

/// The two directions of a link. Data travels `there`.
#[derive(Debug, Clone)]
pub struct Link {
    /// The direction of the data.
    pub there: Spec,
    /// The direction of the ACKs.
    pub back: Spec,
}

impl Link {
    /// A link with the same [`Spec`] in both directions.
    ///
    /// # Errors
    /// Fails if the specification is invalid.
    pub fn symmetric(text: &str) -> Result<Self, SpecError> {
        text.parse().map(|spec: Spec| Self { there: spec.clone(), back: spec })
    }

    /// Draws a link whose rate or delay varies: 2 to 100 Mbit/s on average, an RTT of 15 to 300 ms, and a buffer of 0.5
    /// to 10 bandwidth-delay products. Half of the links have random or burst loss of up to 2 %.
    #[must_use]
    pub fn drawn(seed: u64) -> Self {
        let mut draw = Draw::new(seed);
        let mean_bits_per_s = draw.scale(2e6, 100e6);
        let delay_ns = draw.scale(7.5e6, 150e6);
        let buffer_bytes = (mean_bits_per_s / 4e9 * delay_ns * draw.scale(0.5, 10.0)).max(BUFFER_BYTES_MIN);
        let probability = draw.scale(0.001, 0.02);
        let loss = match draw.index(4) {
            0 => Loss::Random { probability },
            1 => Loss::Bursts { probability: probability / 6.0, length: 6 },
            _ => Loss::default(),
        };
        // At least one of the two varies.
        let kinds = 1 + draw.index(15);
        let back =
            Spec { delay_ns: delay_ns as u64, delays: draw.delays(kinds / 4, delay_ns), ..Spec::default() };
        let there = Spec {
            rate_bits_per_s: Some(mean_bits_per_s as u64),
            trace: draw.rates(kinds % 4),
            loss,
            buffer: Buffer::Bytes(buffer_bytes as u64),
            ..back.clone()
        };
        Self { there, back }
    }

    /// Draws a steady link of an office, a campus or a city: 1 Mbit/s to 1 Gbit/s, an RTT of 0.2 to 15 ms, and a buffer
    /// of 5 to 150 ms. Half of the links have random loss of up to 1 %.
    #[must_use]
    pub fn drawn_short(seed: u64) -> Self {
        let mut draw = Draw::new(seed);
        let bits_per_s = draw.scale(1e6, 1e9);
        let back = Spec { delay_ns: draw.scale(0.1e6, 7.5e6) as u64, ..Spec::default() };
        let buffer_bytes = bits_per_s / 8.0 * draw.scale(0.005, 0.15);
        let probability = draw.scale(0.000_05, 0.01);
        let there = Spec {
            rate_bits_per_s: Some(bits_per_s as u64),
            loss: if draw.index(2) == 0 { Loss::Random { probability } } else { Loss::default() },
            buffer: Buffer::Bytes(buffer_bytes.max(SHORT_BUFFER_BYTES_MIN) as u64),
            ..back.clone()
        };
        Self { there, back }
    }

    /// Adds jitter to both directions: a new delay of up to `range_ns` for each `step_ns`.
    #[must_use]
    pub fn with_jitter(mut self, range_ns: f64, step_ns: f64) -> Self {
        let mut draw = Draw::new(1);
        self.there.delays = draw.jitter(range_ns, step_ns);
        self.back.delays = draw.jitter(range_ns, step_ns);
        self
    }

    /// The RTT of the idle link at its start.
    #[must_use]
    pub fn rtt_ns(&self) -> u64 {
        let delay_ns = |spec: &Spec| spec.delay_ns + spec.delays.as_ref().map_or(0, |delays| delays.at(0));
        delay_ns(&self.there) + delay_ns(&self.back)
    }

    /// The payload that TCP can carry between two times in seconds.
    #[must_use]
    pub fn capacity_bytes(&self, from_s: f64, to_s: f64) -> f64 {
        let wire_bytes = match self.there.scaled_trace() {
            Some(trace) => trace.bytes_between((from_s * 1e9) as u64, (to_s * 1e9) as u64) as f64,
            None => self.there.rate_bits_per_s.unwrap_or(u64::MAX) as f64 / 8.0 * (to_s - from_s),
        };
        let policed =
            self.there.policing.map(|policing| policing.rate_bits_per_s as f64 / 8.0 * (to_s - from_s));
        wire_bytes.min(policed.unwrap_or(f64::MAX)) * PAYLOAD_SHARE * (1.0 - self.there.loss.mean())
    }
}

struct Draw(SplitMix64);

impl Draw {
    fn new(seed: u64) -> Self {
        Self(SplitMix64::seed_from_u64(seed))
    }

    fn share(&mut self) -> f64 {
        (self.0.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    fn index(&mut self, count: u64) -> u64 {
        self.0.next_u64() % count
    }

    /// A value whose logarithm is uniform.
    fn scale(&mut self, least: f64, most: f64) -> f64 {
        least * (most / least).powf(self.share())
    }

    /// No trace, a random walk as on LTE, steps as in a handover between satellites, or deep dips.
    fn rates(&mut self, kind: u64) -> Option<Trace> {
        let (mut points, mut at_ns, mut level) = (Vec::new(), 0.0, 1.0_f64);
        let spread = self.scale(0.1, 0.5);
        while kind > 0 && at_ns < LENGTH_NS {
            points.push((at_ns as u64, (level * 1e7) as u64));
            let (length_ns, next) = match kind {
                1 => (50e6, level.powf(0.95) * (spread * (self.share() - 0.5)).exp()),
                2 => (self.scale(2e9, 15e9), self.scale(0.5, 2.0)),
                _ if level < 1.0 => (self.scale(0.2e9, 3e9), 1.0),
                _ => (self.scale(3e9, 10e9), self.scale(0.02, 0.3)),
            };
            (at_ns, level) = (at_ns + length_ns, next);
        }
        Trace::new(points.into_iter().chain([(at_ns as u64, 0)])).ok()
    }

    /// No trace, fast jitter, slow jitter, or changes of the route.
    fn delays(&mut self, kind: u64, delay_ns: f64) -> Option<DelayTrace> {
        let jitter_ns = (delay_ns * self.scale(0.2, 2.0)).min(JITTER_NS_MAX);
        match kind {
            0 => None,
            1 => self.jitter(jitter_ns, 1e6),
            2 => self.jitter(jitter_ns, 40e6),
            _ => {
                let step_ns = self.scale(5e9, 15e9);
                self.jitter(2.0 * jitter_ns, step_ns)
            }
        }
    }

    fn jitter(&mut self, range_ns: f64, step_ns: f64) -> Option<DelayTrace> {
        let delays_ns = (0..(LENGTH_NS / step_ns) as u64).map(|_| (self.share() * range_ns) as u64);
        DelayTrace::new(step_ns as u64, delays_ns.collect()).ok()
    }
}

/// The payload of a segment of 1500 bytes, with TCP's time stamps.
const PAYLOAD_SHARE: f64 = 1_448.0 / 1_500.0;
const CELLULAR_SEED: u64 = 1;
const BUFFER_BYTES_MIN: f64 = 48_000.0;
/// The initial window of one connection.
const SHORT_BUFFER_BYTES_MIN: f64 = 15_000.0;
const JITTER_NS_MAX: f64 = 40e6;
const LENGTH_NS: f64 = 60e9;
