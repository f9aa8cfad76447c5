//! Parses YAML into a tree of nodes with source positions, and quotes scalars for output. The loader interprets the
//! keys.
//!
//! Aliases and merge keys are expanded. The depth, the node count and the text that aliases add are bounded.
use std::collections::HashMap;

use granit_parser::{Event, Options, Parser, ScanError, Span};

/// A line and column in a file, both starting at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// Line.
    pub line: u32,
    /// Column, in characters.
    pub column: u32,
}

/// An error message with its position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ParseError {
    pub(crate) at: Position,
    pub(crate) message: String,
}

impl ParseError {
    pub(crate) fn new(at: Position, message: impl Into<String>) -> Self {
        Self { at, message: message.into() }
    }
}

/// One value and where it begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) at: Position,
    pub(crate) value: Content,
}

/// The content of a node. Scalars stay text, because each key determines its own type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Content {
    /// A plain scalar without text, `~` or `null`.
    Nothing,
    Scalar(String),
    List(Vec<Node>),
    Map(Vec<Entry>),
}

/// One key of a map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) at: Position,
    pub(crate) key: String,
    pub(crate) value: Node,
    /// Whether the value, or a part of it, has an anchor.
    pub(crate) has_anchor: bool,
}

/// Reads one document. Empty documents before and after it are skipped.
pub(crate) fn parse(text: &str) -> Result<Node, ParseError> {
    let mut options = Options::default();
    options.emit_comments = false;
    let events = Parser::new_from_str_with_options(text, options);
    let mut builder = Builder { events, nodes: 0, copied_bytes: 0, anchors: HashMap::new(), last: START };
    let (mut root, mut start) = (Node { at: START, value: Content::Nothing }, START);
    loop {
        match builder.next()? {
            (Event::StreamEnd, _) => return Ok(root),
            (Event::DocumentStart(..), at) => start = at,
            (Event::StreamStart | Event::DocumentEnd, _) => {}
            (event, at) => match builder.node(event, at, 0)? {
                Node { value: Content::Nothing, .. } => {}
                node if root.value == Content::Nothing => root = node,
                _ => return Err(ParseError::new(start, "the file must contain only one YAML document")),
            },
        }
    }
}

/// Double-quotes a scalar as JSON does, and also escapes the characters that JSON allows but YAML does not.
pub(crate) fn quoted(text: &str) -> String {
    let mut quoted = String::new();
    for character in serde_json::Value::from(text).to_string().chars() {
        if matches!(character, '\u{7f}'..='\u{9f}' | '\u{fffe}' | '\u{ffff}') {
            quoted.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            quoted.push(character);
        }
    }
    quoted
}

struct Builder<I> {
    events: I,
    nodes: usize,
    /// The length of the keys and scalars that aliases have copied.
    copied_bytes: usize,
    /// Complete values by the ID of their anchor.
    anchors: HashMap<usize, Node>,
    last: Position,
}

impl<'a, I: Iterator<Item = Result<(Event<'a>, Span), ScanError>>> Builder<I> {
    fn next(&mut self) -> Result<(Event<'a>, Position), ParseError> {
        let Some(event) = self.events.next() else {
            return Err(ParseError::new(self.last, "the file ends in the middle of a value"));
        };
        let (event, span) = event.map_err(|error| {
            let at = position(error.marker().line(), error.marker().col());
            ParseError::new(at, format!("not valid YAML: {}", error.info()))
        })?;
        self.last = position(span.start.line(), span.start.col());
        Ok((event, self.last))
    }

    /// Counts a node against the limits.
    fn count(&mut self, at: Position, depth: usize) -> Result<(), ParseError> {
        self.nodes += 1;
        if self.nodes > NODES_MAX {
            let aliases = if self.anchors.is_empty() { "" } else { ", counting those that aliases repeat" };
            return Err(ParseError::new(at, format!("more than {NODES_MAX} values{aliases}")));
        }
        if depth > DEPTH_MAX {
            return Err(ParseError::new(at, format!("nested deeper than {DEPTH_MAX} levels")));
        }
        Ok(())
    }

    fn alias(&mut self, anchor: usize, at: Position, depth: usize) -> Result<Node, ParseError> {
        let Some(node) = self.anchors.get(&anchor).cloned() else {
            return Err(ParseError::new(at, "an alias cannot refer to a value that contains it"));
        };
        self.count_copy(&node, at, depth)?;
        Ok(Node { at, ..node })
    }

    /// Counts a copied value as if it had been written at `at`.
    fn count_copy(&mut self, node: &Node, at: Position, depth: usize) -> Result<(), ParseError> {
        self.count(at, depth)?;
        match &node.value {
            Content::Nothing => {}
            Content::Scalar(text) => self.copied_bytes += text.len(),
            Content::List(items) => items.iter().try_for_each(|item| self.count_copy(item, at, depth + 1))?,
            Content::Map(entries) => {
                for entry in entries {
                    self.count(at, depth + 1)?;
                    self.copied_bytes += entry.key.len();
                    self.count_copy(&entry.value, at, depth + 1)?;
                }
            }
        }
        if self.copied_bytes > COPIED_BYTES_MAX {
            return Err(ParseError::new(at, format!("aliases repeat more than {COPIED_BYTES_MAX} bytes")));
        }
        Ok(())
    }

    fn node(&mut self, event: Event<'a>, at: Position, depth: usize) -> Result<Node, ParseError> {
        if let Some(anchor) = event.alias_id() {
            return self.alias(anchor, at, depth);
        }
        self.count(at, depth)?;
        let anchor = event.anchor_id();
        if let Some(tag) = event.tag().filter(|tag| !tag.is_yaml_core_schema() && tag.original() != "!") {
            let tag = crate::secrets::shorten(&tag.original());
            let advice = "write the value itself, or set it with an environment variable DWCP__SECTION__KEY";
            return Err(ParseError::new(at, format!("unknown tag {tag}: {advice}")));
        }
        let is_string = event.tag().is_some_and(|tag| tag.is_yaml_core_schema_tag("str"));
        let value = match event {
            Event::Scalar(text, ..) if is_string && text != "~" => Content::Scalar(text.into_owned()),
            Event::Scalar(text, style, ..) => scalar(text.into_owned(), style),
            Event::SequenceStart(..) => self.list(depth)?,
            Event::MappingStart(..) => self.map(depth)?,
            _ => return Err(ParseError::new(at, "not valid YAML: expected a value")),
        };
        let node = Node { at, value };
        if let Some(anchor) = anchor {
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn list(&mut self, depth: usize) -> Result<Content, ParseError> {
        let mut items = Vec::new();
        loop {
            let (event, at) = self.next()?;
            if matches!(event, Event::SequenceEnd) {
                return Ok(Content::List(items));
            }
            items.push(self.node(event, at, depth + 1)?);
        }
    }

    fn map(&mut self, depth: usize) -> Result<Content, ParseError> {
        let mut entries = Vec::new();
        let mut merged = Vec::new();
        let mut lines = HashMap::new();
        loop {
            let (event, at) = self.next()?;
            if matches!(event, Event::MappingEnd) {
                // The section's own keys take precedence, then those of the first merged section.
                entries.extend(
                    merged.into_iter().filter(|entry: &Entry| lines.insert(entry.key.clone(), 0).is_none()),
                );
                return Ok(Content::Map(entries));
            }
            let Content::Scalar(key) = self.node(event, at, depth + 1)?.value else {
                return Err(ParseError::new(at, "a key must be a word"));
            };
            if let Some(line) = lines.insert(key.clone(), at.line) {
                return Err(ParseError::new(
                    at,
                    format!("`{key}` appears twice in this section, first on line {line}"),
                ));
            }
            let (event, value_at) = self.next()?;
            let anchors = self.anchors.len();
            let value = self.node(event, value_at, depth + 1)?;
            if key == "<<" {
                merged = entries_to_merge(value)?;
            } else {
                entries.push(Entry { at, key, value, has_anchor: self.anchors.len() > anchors });
            }
        }
    }
}

/// The entries of a merge key's value, which is a map or a list of maps (<https://yaml.org/type/merge.html>).
fn entries_to_merge(value: Node) -> Result<Vec<Entry>, ParseError> {
    let maps = if let Content::List(items) = value.value { items } else { vec![value] };
    let mut merged = Vec::new();
    for map in maps {
        let Content::Map(entries) = map.value else {
            return Err(ParseError::new(
                map.at,
                "`<<` needs the alias of a section, or a list of such aliases",
            ));
        };
        merged.extend(entries);
    }
    Ok(merged)
}

fn scalar(text: String, style: granit_parser::ScalarStyle) -> Content {
    let plain = style == granit_parser::ScalarStyle::Plain;
    if plain && matches!(text.as_str(), "" | "~" | "null") { Content::Nothing } else { Content::Scalar(text) }
}

fn position(line: usize, column: usize) -> Position {
    let clamp = |value: usize| u32::try_from(value).unwrap_or(u32::MAX);
    Position { line: clamp(line.max(1)), column: clamp(column + 1) }
}

pub(crate) const START: Position = Position { line: 1, column: 1 };
const NODES_MAX: usize = 20_000;
const COPIED_BYTES_MAX: usize = 1 << 20;
const DEPTH_MAX: usize = 12;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_have_positions() {
        let root = parse("a: 1\nb:\n  - x\n  - {c: \"2.0\"}\n").unwrap();
        let Content::Map(entries) = root.value else { panic!("a map") };
        assert_eq!(entries[0].value.value, Content::Scalar("1".into()));
        assert_eq!(entries[1].at, Position { line: 2, column: 1 });
        let Content::List(items) = &entries[1].value.value else { panic!("a list") };
        assert_eq!(items[0].at, Position { line: 3, column: 5 });
        assert!(
            matches!(&items[1].value, Content::Map(inner) if inner[0].value.value == Content::Scalar("2.0".into()))
        );
    }

    #[test]
    fn empty_text_is_nothing() {
        for text in ["", "# only a comment\n", "---\n"] {
            assert_eq!(parse(text).unwrap().value, Content::Nothing, "{text:?}");
        }
    }

    #[test]
    fn refuses_duplicates_and_deep_nesting() {
        for text in ["a: *x\n", "a: 1\na: 2\n", "a: 1\n---\nb: 1\n", "a: [1\n", "? [a]\n: 1\n"] {
            assert!(parse(text).is_err(), "{text:?}");
        }
        assert!(parse(&"[".repeat(200)).is_err());
    }
}
