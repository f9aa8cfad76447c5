//! List values, written as a YAML sequence or as one comma-separated scalar. An empty list is written `[]`.
use crate::address::{PEER_PORT, is_host_and_port, with_default_port};
use crate::value::{LIST_MAX, Value, read_joined};
use crate::yaml::{Content, Node, ParseError};

/// Several values of one type, in the order in which they were written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct List<T>(pub Vec<T>);

impl<T: Value> Value for List<T> {
    const MAY_BE_EMPTY: bool = true;

    fn kind() -> String {
        format!("list of {}", T::kind())
    }

    fn parse(text: &str) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Ok(Self(Vec::new()));
        }
        let items = text.split(',').take(LIST_MAX + 1).map(|item| T::parse(item.trim()));
        let items = items.collect::<Result<Vec<_>, _>>()?;
        if items.len() > LIST_MAX { Err(format!("more than {LIST_MAX} items")) } else { Ok(Self(items)) }
    }

    fn show(&self) -> String {
        self.0.iter().map(T::show).collect::<Vec<_>>().join(",")
    }

    fn read(node: &Node) -> Result<Self, ParseError> {
        if matches!(&node.value, Content::List(items) if items.is_empty()) {
            return Ok(Self(Vec::new()));
        }
        read_joined(node)
    }
}

/// The further addresses of a node, each as `host:port`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Addresses(pub Vec<String>);

impl Value for Addresses {
    const MAY_BE_EMPTY: bool = true;

    fn kind() -> String {
        "list of host:port".into()
    }

    fn parse(text: &str) -> Result<Self, String> {
        let List(addresses) = List::<String>::parse(text)?;
        if !addresses.iter().all(|address| is_host_and_port(&with_default_port(address, PEER_PORT))) {
            return Err("expected addresses such as paris.example.net:9000 or [2001:db8::1]:9000".into());
        }
        Ok(Self(addresses))
    }

    fn read(node: &Node) -> Result<Self, ParseError> {
        if matches!(&node.value, Content::List(items) if items.is_empty()) {
            return Ok(Self::default());
        }
        read_joined(node)
    }

    fn show(&self) -> String {
        self.0.join(",")
    }

    fn json(&self) -> serde_json::Value {
        self.0.clone().into()
    }
}
