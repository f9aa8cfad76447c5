//! The transfer options. Each is one row of a table, from which come the command line, the flags of the API and of the
//! wire, the refusals of watches and orders, and `docs/options.md`.
//!
//! ```text
//! SafeLinks = switch("safe-links"), extra(33), "Ignore symbolic links that …";
//! name        spelling and type     wire bit   help
//! ```
//!
//! `flag(BIT)` and `extra(BIT)` declare a [`SyncFlag`]. In JSON, it is the row's name in snake case, in
//! `sync.flags` or `sync.extra_flags`. The first list is a released, exhaustive enum, so a new flag is an `extra`.
//! By default, `sync`, `send`, `fetch` and watches take an option, and orders refuse it. A stream takes none.
//! The methods of [`Row`] change these defaults.
mod table;
mod tree;

pub use table::{Opt, SyncFlag};
pub use tree::TreeOptions;

/// `dwcp sync`, which has rsync's defaults.
pub const SYNC: u8 = 1;
/// `dwcp send` and `dwcp fetch`, which recurse and preserve links, modes and times by default.
pub const SEND: u8 = 2;
/// `dwcp check` and `dwcp ls`, which only select entries.
pub const CHECK: u8 = 4;
/// The orders `dwcp copy` and `dwcp replicate`.
pub const COPY: u8 = 8;
/// The order `dwcp store`.
pub const STORE: u8 = 16;
/// The order `dwcp fetch @NAME`.
pub const FETCH_DATASET: u8 = 32;

/// The description of an option.
#[derive(Debug, Clone, Copy)]
pub struct Row {
    /// The name after `--`.
    pub long: &'static str,
    /// The letter after `-`.
    pub short: Option<char>,
    /// The type of its value.
    pub kind: Kind,
    /// Empty if the help does not list the option.
    pub help: &'static str,
    /// The options that the name stands for. By default, that is the row's own option.
    pub sets: &'static [Opt],
    /// Those of [`SYNC`], [`SEND`] and [`CHECK`] that take it.
    pub commands: u8,
    /// The orders that take it.
    pub orders: Orders,
    /// The message, after `--watch`, with which a watch refuses it.
    pub watch_refusal: Option<&'static str>,
    /// Its wire bit, if it is one of the tree options.
    pub tree: TreeOptions,
    is_hidden: bool,
}

/// The type of an option's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// It has no value, and `--no-OPTION` undoes it.
    Switch,
    /// It has no value, but its position among the values matters.
    Marker,
    /// It has a value, with this name in the help.
    Value(&'static str),
}

/// The kinds of order that take an option.
#[derive(Debug, Clone, Copy)]
pub struct Orders {
    /// Any of [`COPY`], [`STORE`] and [`FETCH_DATASET`].
    pub commands: u8,
    /// Why the others refuse it.
    pub reason: &'static str,
}

impl Orders {
    const fn none(reason: &'static str) -> Self {
        Self { commands: 0, reason }
    }
}

/// An option without a value. `names` is the long name, optionally after a short name and a space.
pub const fn switch(names: &'static str) -> Row {
    let (short, long) = match names.as_bytes() {
        [short, b' ', ..] => (Some(*short as char), names.split_at(2).1),
        _ => (None, names),
    };
    Row {
        long,
        short,
        kind: Kind::Switch,
        help: "",
        sets: &[],
        commands: SYNC | SEND,
        orders: Orders::none("only transfers support it; use `dwcp send`"),
        watch_refusal: None,
        tree: TreeOptions::NONE,
        is_hidden: false,
    }
}

/// An option with a value.
pub const fn value(names: &'static str, value_name: &'static str) -> Row {
    Row { kind: Kind::Value(value_name), ..switch(names) }
}

const fn marker(names: &'static str) -> Row {
    Row { kind: Kind::Marker, ..switch(names) }
}

const fn derived() -> Row {
    switch("").of(0)
}

impl Row {
    /// Whether a kind of order takes everything that the name stands for.
    pub fn applies_to(&self, order: u8) -> bool {
        self.sets.iter().all(|option| option.row().orders.commands & order != 0)
    }

    /// Sets [`Self::commands`].
    pub const fn of(self, commands: u8) -> Self {
        Self { commands, ..self }
    }

    /// Sets [`Self::sets`].
    pub const fn means(self, sets: &'static [Opt]) -> Self {
        Self { sets, ..self }
    }

    /// Sets the help, unless the option is hidden.
    pub const fn help(self, help: &'static str) -> Self {
        if self.is_hidden { self } else { Self { help, ..self } }
    }

    const fn hidden(self) -> Self {
        Self { is_hidden: true, ..self }
    }

    const fn orders(self, orders: Orders) -> Self {
        Self { orders, ..self }
    }

    const fn no_orders(self, reason: &'static str) -> Self {
        self.orders(Orders::none(reason))
    }

    const fn no_watch(self, refusal: &'static str) -> Self {
        Self { watch_refusal: Some(refusal), ..self }
    }

    const fn tree(self, tree: TreeOptions) -> Self {
        Self { tree, ..self }
    }
}

/// Expands the table.
macro_rules! options {
    ($($name:ident = $row:expr, $(flag($bit:literal),)? $(extra($extra_bit:literal),)? $help:literal;)*) => {
        /// A transfer option.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Opt {
            $(#[doc = $help] $name,)*
        }

        impl Opt {
            /// All options, in the order of the table.
            pub const ALL: &[Self] = &[$($name,)*];

            /// The name of the variant.
            pub fn name(self) -> &'static str {
                [$(stringify!($name),)*][self as usize]
            }

            /// The option's description.
            pub fn row(self) -> &'static Row {
                static ROWS: &[Row] = &[$({
                    let row = $row.help($help);
                    $(assert!($bit < 32);)?
                    if row.sets.is_empty() { row.means(&[$name]) } else { row }
                },)*];
                &ROWS[self as usize]
            }
        }

        crate::codec::codes! {
            /// An option without a value on the wire. Its number is its bit in [`crate::wire::SyncFlags`].
            pub enum SyncFlag: u8 {
                /// The lists have records after [`crate::wire::ListRecord::Path`].
                Extended = 32,
                /// The lists have [`crate::wire::ListRecord::Source`]s.
                ListedSources = 56,
                /// The lists have a [`crate::wire::ListRecord::LongList`].
                LongList = 45,
                $($(#[doc = $help] $name = $bit,)? $(#[doc = $help] $name = $extra_bit,)?)*
            }
        }

        /// Passes the two lists of flags to a macro of `dwcp-api`, which declares their JSON types.
        #[macro_export]
        macro_rules! with_api_flags {
            ($declare:ident) => {
                $declare! {
                    /// An option without a value. Most have the name and meaning of an rsync option.
                    SyncFlag { $($($name = $bit, $help;)?)* }
                    /// A further option without a value. Most have the name and meaning of an rsync option.
                    #[non_exhaustive]
                    SyncExtraFlag { $($($name = $extra_bit, $help;)?)* }
                }
            };
        }
    };
}
use options;
