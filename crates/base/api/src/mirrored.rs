//! Declares enums that give the codes of `dwcp-abi` their names in JSON.

/// Declares each enum with the variants of its counterpart, and the conversions in both directions.
macro_rules! mirrored {
    ($($(#[$meta:meta])* pub enum $name:ident = $wire:ty { $($(#[$variant_meta:meta])* $variant:ident,)* })*) => {$(
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
        #[serde(rename_all = "snake_case")]
        pub enum $name {
            $($(#[$variant_meta])* $variant,)*
        }

        impl From<$name> for $wire {
            fn from(value: $name) -> Self {
                match value {
                    $($name::$variant => Self::$variant,)*
                }
            }
        }

        impl From<$wire> for $name {
            fn from(value: $wire) -> Self {
                type Wire = $wire;
                match value {
                    $(Wire::$variant => Self::$variant,)*
                }
            }
        }
    )*};
}
pub(crate) use mirrored;
