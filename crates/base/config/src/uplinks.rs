//! `transport.uplinks`: the network interfaces and source addresses through which a node reaches its peers. An uplink
//! may come and go, so the loader does not check that it exists.
use std::net::IpAddr;

use crate::keys::UPLINK_KEYS;
use crate::loader::unknown_among;
use crate::model::{Transport, Uplink};
use crate::schedule::WeekTime;
use crate::secrets::shorten;
use crate::units::Rate;
use crate::value::Value;
use crate::yaml::{self, Content, Entry, Node, ParseError};

impl Transport {
    /// The rate limit that applies to `uplink` at `time`.
    #[must_use]
    pub fn uplink_limit(&self, uplink: &Uplink, time: WeekTime) -> Option<Rate> {
        if self.enable_pacing { uplink.bandwidth_limit.limit_at(time) } else { None }
    }
}

impl Value for Vec<Uplink> {
    fn kind() -> String {
        "list of uplinks".into()
    }

    /// Reads a YAML flow sequence. Its brackets are optional.
    fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let list = if text.starts_with('[') { text.to_owned() } else { format!("[{text}]") };
        let Ok(Node { value: Content::List(items), .. }) = yaml::parse(&list) else {
            return Err(format!("{EXPECTED}, found `{}`", shorten(text)));
        };
        read_list(&items).map_err(|error| error.message)
    }

    fn read(node: &Node) -> Result<Self, ParseError> {
        match &node.value {
            Content::Nothing => Ok(Self::new()),
            Content::List(items) => read_list(items),
            Content::Scalar(text) => Self::parse(text).map_err(|message| ParseError::new(node.at, message)),
            Content::Map(_) => Err(ParseError::new(node.at, EXPECTED)),
        }
    }

    fn show(&self) -> String {
        let items: Vec<String> = self.iter().map(Uplink::show).collect();
        items.join(", ")
    }

    fn json(&self) -> serde_json::Value {
        self.iter().map(|uplink| crate::reference::record(UPLINK_KEYS, uplink)).collect()
    }
}

fn read_list(items: &[Node]) -> Result<Vec<Uplink>, ParseError> {
    if let Some(extra) = items.get(UPLINKS_MAX) {
        let message = format!("lists {} uplinks, but the limit is {UPLINKS_MAX}", items.len());
        return Err(ParseError::new(extra.at, message));
    }
    let mut uplinks = Vec::new();
    for item in items {
        let mut uplink = match &item.value {
            Content::Map(entries) => Uplink::read(entries)?,
            Content::Scalar(word) => Uplink::from_word(word),
            Content::Nothing | Content::List(_) => return Err(ParseError::new(item.at, EXPECTED)),
        };
        if uplink.name.is_empty() {
            uplink.name = uplink.default_name();
        }
        uplink.check(&uplinks).map_err(|message| ParseError::new(item.at, message))?;
        uplinks.push(uplink);
    }
    Ok(uplinks)
}

impl Uplink {
    fn read(entries: &[Entry]) -> Result<Self, ParseError> {
        let mut uplink = Self::default();
        for entry in entries {
            let name = shorten(&entry.key);
            let Some(key) = UPLINK_KEYS.iter().find(|key| key.name == entry.key) else {
                let message = unknown_among(&entry.key, UPLINK_KEYS.iter().map(|key| key.name));
                return Err(ParseError::new(entry.at, format!("{name}: {message}")));
            };
            (key.read)(&mut uplink, &entry.value, key.range)
                .map_err(|error| ParseError::new(error.at, format!("{name}: {}", error.message)))?;
        }
        Ok(uplink)
    }

    /// An uplink that is written as only its source address or its interface.
    fn from_word(word: &str) -> Self {
        match Value::parse(word) {
            Ok(source) => Self { source, ..Self::default() },
            Err(_) => Self { interface: word.to_owned(), ..Self::default() },
        }
    }

    fn default_name(&self) -> String {
        if self.interface.is_empty() { self.source.show() } else { self.interface.clone() }
    }

    fn check(&self, earlier: &[Self]) -> Result<(), String> {
        let name = shorten(&self.name);
        let interface = shorten(&self.interface);
        if self.interface.is_empty() && self.source.is_none() {
            return Err("an uplink needs an `interface`, a `source` address or both".into());
        }
        if self.interface.parse::<IpAddr>().is_ok() {
            return Err(format!(
                "`{interface}` is not an interface: write an address of this host as `source`"
            ));
        }
        if self.interface.contains('.') && self.interface.chars().all(|c| c.is_ascii_digit() || c == '.') {
            return Err(format!(
                "`{interface}` is not an IP address; `ip -brief address` lists those of this host"
            ));
        }
        // The kernel has the same rule in `dev_valid_name`.
        let is_interface_char = |c: char| c.is_ascii_graphic() && !"/:".contains(c);
        if self.interface.len() > INTERFACE_BYTES_MAX || !self.interface.chars().all(is_interface_char) {
            return Err(format!(
                "`{interface}` is not an interface name: it has at most {INTERFACE_BYTES_MAX} characters, and no \
                 space, `/` or `:`; `ip link` lists the names"
            ));
        }
        if self.name != self.default_name() {
            crate::validate::check_name(&self.name)?;
        }
        let is_same = |other: &&Self| other.interface == self.interface && other.source == self.source;
        if let Some(other) = earlier.iter().find(is_same) {
            return Err(format!(
                "`{name}` has the same interface and source as `{}`; remove one",
                other.name
            ));
        }
        if earlier.iter().any(|other| other.name == self.name) {
            return Err(format!("two uplinks are called `{name}`; give each its own `name`"));
        }
        Ok(())
    }

    /// A YAML flow mapping of the keys that differ from their defaults.
    fn show(&self) -> String {
        let default = Self { name: self.default_name(), ..Self::default() };
        let given = UPLINK_KEYS.iter().filter(|key| key.text(self) != key.text(&default));
        let entries: Vec<String> =
            given.map(|key| format!("{}: {}", key.name, crate::migrate::scalar(&key.text(self)))).collect();
        format!("{{{}}}", entries.join(", "))
    }
}

impl Value for Option<IpAddr> {
    const MAY_BE_EMPTY: bool = true;

    fn kind() -> String {
        "IP address".into()
    }

    fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.is_empty() {
            return Ok(None);
        }
        match crate::address::unbracketed(text).unwrap_or(text).parse::<IpAddr>() {
            Ok(ip) if !ip.is_unspecified() && !ip.is_multicast() => Ok(Some(ip.to_canonical())),
            _ => Err("expected an IP address of this host, without a port or a prefix length".into()),
        }
    }

    fn show(&self) -> String {
        self.map(|ip| ip.to_string()).unwrap_or_default()
    }
}

/// The most uplinks of a node.
pub const UPLINKS_MAX: usize = 4;
/// `IFNAMSIZ` without the terminating null byte.
const INTERFACE_BYTES_MAX: usize = 15;
const EXPECTED: &str = "expected a list such as [{interface: wan0}, {source: 192.0.2.1, standby: true}]";
