//! Runs ESLint and TypeScript's checker on the scripts of the web page. The types of the API are generated from its
//! OpenAPI description, so the page cannot use a field that the API lacks.
use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::{checked, tally::Tally};
use crate::shell;

pub(super) fn lints() -> Result<Tally> {
    if shell::find("eslint").is_none() {
        return Ok(Tally::skipped("eslint is not installed"));
    }
    let directory = shell::root().join(DIRECTORY);
    let mut eslint = shell::command("eslint");
    // A Node.js from another source does not search Debian's modules. The default format needs a further package.
    eslint.env("NODE_PATH", "/usr/share/nodejs").args(["--format", "unix", "--no-eslintrc", "--config"]);
    checked(eslint.arg(directory.join("eslintrc.json")).arg(directory))
}

pub(super) fn types() -> Result<Tally> {
    if shell::find("tsc").is_none() {
        return Ok(Tally::skipped("tsc is not installed"));
    }
    let directory = shell::root().join(DIRECTORY);
    let mut tsc = shell::command("tsc");
    tsc.args(["--noEmit", "--allowJs", "--checkJs", "--strict", "--noImplicitReturns", "--target", "es2022"]);
    // Most of the time would go into checking the declarations that come with TypeScript.
    tsc.arg("--skipDefaultLibCheck");
    checked(tsc.arg(write_api_types()?).arg(directory.join("types.d.ts")).arg(directory.join("main.js")))
}

fn write_api_types() -> Result<PathBuf> {
    let description: Value = serde_json::from_slice(&fs::read(shell::root().join("docs/openapi.json"))?)?;
    let schemas = description["components"]["schemas"].as_object().context("the API has no schemas")?;
    let lines: Vec<_> =
        schemas.iter().map(|(name, schema)| format!("type {name} = {};", type_of(schema))).collect();
    let file = shell::target().join("api.d.ts");
    fs::write(&file, format!("declare namespace Api {{\n{}\n}}\n", lines.join("\n")))?;
    Ok(file)
}

/// Translates a JSON Schema into a TypeScript type.
fn type_of(schema: &Value) -> String {
    if let Some(reference) = schema["$ref"].as_str() {
        return reference.trim_start_matches("#/components/schemas/").to_owned();
    }
    joined(&schema["enum"], " | ", Value::to_string)
        .or_else(|| joined(&schema["oneOf"], " | ", type_of))
        .or_else(|| joined(&schema["allOf"], " & ", type_of))
        .or_else(|| joined(&schema["type"], " | ", |name| named_type(name, schema)))
        .unwrap_or_else(|| named_type(&schema["type"], schema))
}

fn joined(list: &Value, operator: &str, translate: impl Fn(&Value) -> String) -> Option<String> {
    let parts: Vec<_> = list.as_array()?.iter().map(translate).collect();
    Some(format!("({})", parts.join(operator)))
}

fn named_type(name: &Value, schema: &Value) -> String {
    match name.as_str() {
        Some("integer") => "number".to_owned(),
        Some("array") => format!("{}[]", type_of(&schema["items"])),
        Some("object") => object_type(schema),
        Some(primitive) => primitive.to_owned(),
        None => "unknown".to_owned(),
    }
}

fn object_type(schema: &Value) -> String {
    let Some(properties) = schema["properties"].as_object() else {
        return format!("Record<string, {}>", type_of(&schema["additionalProperties"]));
    };
    let fields = properties.iter().map(|(name, property)| {
        let is_required = schema["required"].as_array().is_some_and(|all| all.iter().any(|it| it == name));
        format!("{name:?}{}: {}", if is_required { "" } else { "?" }, type_of(property))
    });
    format!("{{ {} }}", fields.collect::<Vec<_>>().join("; "))
}

const DIRECTORY: &str = "control/src/admin/page";
