//! Uses the public items of `dwcp-api` of the release. If this file stops compiling, so do programs that were written
//! for a release. [`crate::compat::api_listing`] writes the lists, which call the macros below.
//!
//! Do not change a list to make it compile: restore the item, or keep the old name as an alias. Only a struct that
//! callers do not build, or that is `#[non_exhaustive]`, may gain fields.
#![allow(
    dead_code,
    deprecated,
    clippy::too_many_arguments,
    reason = "only compiled, with the release's names"
)]
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use dwcp_abi::wire::PatternError;
use dwcp_api::client::*;
use dwcp_api::watcher::*;
use dwcp_api::*;
use serde_json::{Map, Value};
use tokio::net::UnixStream;

macro_rules! readable_fields {
    ($($name:ident { $($field:tt: $kind:ty),* })*) => {
        $(const _: fn(&$name) = |_value| { $(let _: &$kind = &_value.$field;)* };)*
    };
}

macro_rules! struct_literals {
    ($($name:ident { $($field:ident: $kind:ty),* })*) => {
        $(const _: () = { fn build($($field: $kind),*) -> $name { $name { $($field),* } } };)*
    };
}

macro_rules! exhaustive_enums {
    ($($name:ident { $($variant:ident),* })*) => {
        $(const _: fn(&$name) = |value| match value { $($name::$variant { .. } => {})* };)*
    };
}

macro_rules! open_enums {
    ($($name:ident { $($variant:ident),* })*) => {
        $($(const _: fn(&$name) -> bool = |value| matches!(value, $name::$variant { .. });)*)*
    };
}

macro_rules! constants {
    ($($name:path: $kind:ty;)*) => { $(const _: $kind = $name;)* };
}

macro_rules! functions {
    ($($name:path [$($argument:ident: $kind:ty),*] -> $result:ty;)*) => {
        $(const _: () = { fn call($($argument: $kind),*) { let _: $result = $name($($argument),*); } };)*
    };
}

macro_rules! async_functions {
    ($($name:path $({$($generics:tt)*})? [$($argument:ident: $kind:ty),*] -> $result:ty;)*) => {
        $(const _: () = { async fn call$(<$($generics)*>)?($($argument: $kind),*) { let _: $result = $name($($argument),*).await; } };)*
    };
}

include!("release/api.txt");
