//! Schema names of the form `"schema": "dwcp.<name>/<version>"`. A reader rejects a version that it does not know.
use std::borrow::Cow;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
#[cfg(feature = "openapi")]
use utoipa::openapi::{Object, RefOr, Schema, Type};
#[cfg(feature = "openapi")]
use utoipa::{PartialSchema, ToSchema};

/// Name and version of a document's type, such as `dwcp.status/1`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SchemaName(Cow<'static, str>);

impl SchemaName {
    /// Names one of our own types.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        Self(Cow::Borrowed(name))
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

#[cfg(feature = "openapi")]
impl PartialSchema for SchemaName {
    fn schema() -> RefOr<Schema> {
        Object::builder()
            .schema_type(Type::String)
            .description(Some("Name and version of the document's type"))
            .into()
    }
}

#[cfg(feature = "openapi")]
impl ToSchema for SchemaName {}

/// A JSON object that names its type in a `schema` field.
pub trait Document: DeserializeOwned {
    /// The required value of [`Document::schema`].
    const NAME: &'static str;

    /// The value of the `schema` field.
    fn schema(&self) -> &SchemaName;
}

/// Implements [`Document`] for types with a `schema` field.
macro_rules! documents {
    ($($type:ty = $name:literal),* $(,)?) => {$(
        impl $type {
            #[doc = concat!("Value of its `schema` field: `", $name, "`.")]
            pub const SCHEMA: $crate::SchemaName = $crate::SchemaName::new($name);
        }

        impl $crate::schema::Document for $type {
            const NAME: &'static str = $name;
            fn schema(&self) -> &$crate::schema::SchemaName {
                &self.schema
            }
        }
    )*};
}
pub(crate) use documents;
