//! Reads fields of the output of `dwcp --json` by dotted paths, such as `dataplane.pid`.
use serde_json::Value;

/// Accessors that return an empty value if the field is missing or has another type.
pub(super) trait Fields {
    /// A string, number or boolean as text.
    fn text(&self, path: &str) -> String;
    fn number(&self, path: &str) -> f64;
    fn list(&self, path: &str) -> &[Value];
}

impl Fields for Value {
    fn text(&self, path: &str) -> String {
        match field(self, path) {
            Self::String(text) => text.clone(),
            value @ (Self::Number(_) | Self::Bool(_)) => value.to_string(),
            Self::Null | Self::Array(_) | Self::Object(_) => String::new(),
        }
    }

    fn number(&self, path: &str) -> f64 {
        field(self, path).as_f64().unwrap_or(0.0)
    }

    fn list(&self, path: &str) -> &[Value] {
        field(self, path).as_array().map_or(&[], Vec::as_slice)
    }
}

fn field<'a>(value: &'a Value, path: &str) -> &'a Value {
    path.split('.').fold(value, |value, name| &value[name])
}
