//! The macro that declares named counters. Each line gives a counter's index in the page, its name, and the help text
//! that `/metrics` and `dwcp stats` show.

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CounterKind {
    /// A counter, which only increases while the dataplane runs.
    Counter,
    /// A gauge, which can rise and fall.
    Gauge,
}

/// Declares an enumeration of counters whose discriminants are their positions in a page.
macro_rules! counters {
    ($(#[$meta:meta])* pub enum $name:ident {
        $(#[doc = $help:literal] $variant:ident = $index:literal, $text:literal, $kind:ident;)*
    }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u16)]
        pub enum $name {
            $(#[doc = $help] $variant = $index,)*
        }

        impl $name {
            /// All counters, in index order.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// The index in the page.
            #[must_use]
            pub const fn index(self) -> usize {
                self as usize
            }

            /// The metric name without its prefix. The unit comes last.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)*
                }
            }

            /// A one-sentence description.
            #[must_use]
            pub fn help(self) -> &'static str {
                match self {
                    $(Self::$variant => $help.trim_ascii(),)*
                }
            }

            /// Whether it is a counter or a gauge.
            #[must_use]
            pub const fn kind(self) -> $crate::shm::counters::CounterKind {
                match self {
                    $(Self::$variant => $crate::shm::counters::CounterKind::$kind,)*
                }
            }
        }
    };
}
pub(crate) use counters;
