//! Lists the public items of `dwcp-api` as calls of the macros in [`crate::compat::api_signatures`].
//!
//! It reads the crate's source line by line, and relies on the layout that rustfmt gives it. The compiler checks the
//! result, so a misread item fails the build.
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use dwcp_abi::options::Opt;
use dwcp_abi::wire::hello::OLDEST_PEER;
use dwcp_api::{SyncExtraFlag, SyncFlag};

use crate::compat::releases::{self, Release};

pub(crate) const FIXTURE: &str = "api.txt";

#[test]
fn the_items_of_every_release_are_compiled() {
    let index = fs::read_to_string(releases::directory().join(FIXTURE)).unwrap();
    for release in Release::since(OLDEST_PEER) {
        assert!(index.contains(&include_line(&release)), "release/{FIXTURE} lacks {}", release.version);
    }
}

#[test]
fn conditional_attributes_do_not_change_the_listing() {
    let source = r#"
#[non_exhaustive]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub enum State {
    #[cfg_attr(feature = "openapi", schema(rename = "on"))]
    Up,
}

#[cfg_attr(
    feature = "openapi",
    derive(ToSchema)
)]
pub struct Request {
    #[cfg_attr(
        feature = "openapi",
        schema(value_type = String)
    )]
    pub state: State,
}
"#;
    let mut listing = Listing::default();
    listing.add_file(source, "");
    assert_eq!(listing.open_enums, ["State { Up }"]);
    assert_eq!(listing.structs[0].fields, ["state: State"]);
    assert!(listing.structs[0].has_literal);
}

pub(crate) fn record(release: &Release, checkout: &Path) {
    let mut listing = Listing::default();
    listing.add_directory(&checkout.join("crates/base/api/src"));
    // A macro declares the flags from the table of options.
    let flags = Opt::ALL.iter().filter_map(|option| SyncExtraFlag::try_from(*option).ok());
    let basic = Opt::ALL.iter().filter_map(|option| SyncFlag::try_from(*option).ok());
    listing.exhaustive_enums.push(format!("SyncFlag {:?}", BTreeSet::from_iter(basic)));
    listing.open_enums.push(format!("SyncExtraFlag {:?}", BTreeSet::from_iter(flags)));
    fs::write(release.fixture(FIXTURE), listing.render()).unwrap();
    let index_path = releases::directory().join(FIXTURE);
    let index = fs::read_to_string(&index_path).unwrap();
    if !index.contains(&include_line(release)) {
        fs::write(index_path, index + &include_line(release)).unwrap();
    }
}

fn include_line(release: &Release) -> String {
    format!("include!(\"{}/{FIXTURE}\");\n", release.version)
}

#[derive(Default)]
struct Listing {
    structs: Vec<Struct>,
    exhaustive_enums: Vec<String>,
    open_enums: Vec<String>,
    constants: Vec<String>,
    functions: Vec<String>,
    async_functions: Vec<String>,
    /// The names of the types that callers pass to a function.
    parameter_types: BTreeSet<String>,
}

struct Struct {
    name: String,
    /// The public fields, as `name: Type`.
    fields: Vec<String>,
    /// Whether another crate can build it with a literal.
    has_literal: bool,
}

impl Listing {
    fn add_directory(&mut self, directory: &Path) {
        let entries = fs::read_dir(directory).unwrap();
        let paths: BTreeSet<_> = entries.map(|entry| entry.unwrap().path()).collect();
        for path in paths {
            let name = path.file_stem().unwrap().to_str().unwrap();
            if path.is_dir() {
                self.add_directory(&path);
            } else {
                // Callers name the items of this module by its path. The other modules are imported with `*`.
                let module = if name == "paths" { "paths::" } else { "" };
                self.add_file(&fs::read_to_string(&path).unwrap(), module);
            }
        }
    }

    fn add_file(&mut self, source: &str, module: &str) {
        let source = source.replace("crate::", "");
        // Lines with `$` belong to the definitions of macros.
        let is_code = |line: &&str| !line.trim_start().starts_with("//") && !line.contains('$');
        let lines: Vec<&str> = source.lines().filter(is_code).collect();
        let mut owner = None;
        let mut is_exhaustive = true;
        for (index, line) in lines.iter().enumerate() {
            let item = &lines[index..];
            let prefix = owner.map_or_else(|| module.to_owned(), |owner| format!("{owner}::"));
            match words(line)[..] {
                ["non_exhaustive"] => is_exhaustive = false,
                ["impl", name] => owner = Some(name),
                [] if *line == "}" => owner = None,
                // The items below are private if `pub` has a restriction.
                _ if !line.trim_start().starts_with("pub ") => {}
                ["pub", "struct", name, ..] => {
                    self.add_struct(name, item, is_exhaustive);
                    is_exhaustive = true;
                }
                ["pub", "enum", name, ..] => {
                    let enums = if is_exhaustive { &mut self.exhaustive_enums } else { &mut self.open_enums };
                    let variants: Vec<&str> = members(item).iter().map(|member| words(member)[0]).collect();
                    enums.push(format!("{name} {{ {} }}", variants.join(", ")));
                    is_exhaustive = true;
                }
                ["pub", "fn", ..] | ["pub", "const" | "async", "fn", ..] => {
                    self.add_function(&prefix, owner.unwrap_or_default(), item);
                }
                ["pub", "const", ..] => {
                    let declaration =
                        line.trim().trim_start_matches("pub const ").split(" =").next().unwrap();
                    let declaration = declaration.replace("Self", owner.unwrap_or_default());
                    self.constants.push(format!("{prefix}{declaration};"));
                }
                _ => {}
            }
        }
    }

    fn add_struct(&mut self, name: &str, item: &[&str], is_exhaustive: bool) {
        let members = members(item);
        let public = members.iter().filter_map(|member| member.strip_prefix("pub "));
        let mut fields: Vec<String> = public.map(|field| field.trim_end_matches(',').to_owned()).collect();
        let has_literal = is_exhaustive && !fields.is_empty() && fields.len() == members.len();
        // All tuple structs of the crate have one field.
        if let Some((_, kind)) = item[0].split_once("(pub ") {
            fields.push(format!("0: {}", kind.trim_end_matches(");")));
        }
        self.structs.push(Struct { name: name.to_owned(), fields, has_literal });
    }

    fn add_function(&mut self, prefix: &str, owner: &str, item: &[&str]) {
        let text: String = item.iter().map(|line| line.trim()).collect();
        let signature = text.split_once(" {").unwrap().0.replace("Self", owner);
        let (qualifiers, signature) = signature.split_once("fn ").unwrap();
        let (name, signature) = signature.split_once('(').unwrap();
        let (parameters, result) =
            signature.rsplit_once(") -> ").unwrap_or((signature.trim_end_matches(')'), "()"));
        let (name, generics) = match name.split_once('<') {
            Some((name, generics)) => (name, format!(" {{{}}}", generics.trim_end_matches('>'))),
            None => (name, String::new()),
        };
        self.parameter_types.extend(words(parameters).into_iter().map(str::to_owned));
        let parameters = parameters
            .trim_end_matches(',')
            .replace(", ", ",")
            .replace(',', ", ")
            .replace("&mut self", &format!("this: &mut {owner}"))
            .replace("&self", &format!("this: &{owner}"))
            .replace("self", &format!("this: {owner}"));
        let parameters = parameters.replace(", mut ", ", ");
        let parameters = parameters.trim_start_matches("mut ");
        // A `let` cannot have an `impl` type.
        let result = if result.starts_with("impl ") { "_" } else { result };
        let functions =
            if qualifiers.contains("async") { &mut self.async_functions } else { &mut self.functions };
        functions.push(format!("{prefix}{name}{generics} [{parameters}] -> {result};"));
    }

    /// The names of the types that callers build: the parameters of functions, and the types of their fields.
    fn built_by_callers(&self) -> BTreeSet<&str> {
        let mut names = BTreeSet::new();
        let mut pending: Vec<&str> = self.parameter_types.iter().map(String::as_str).collect();
        while let Some(name) = pending.pop() {
            let found = self.structs.iter().find(|item| item.name == name);
            if let Some(item) = found
                && names.insert(name)
            {
                pending.extend(item.fields.iter().flat_map(|field| words(field)));
            }
        }
        names
    }

    fn render(&self) -> String {
        let built = self.built_by_callers();
        let render_struct = |item: &Struct| format!("{} {{ {} }}", item.name, item.fields.join(", "));
        let literals =
            self.structs.iter().filter(|item| item.has_literal && built.contains(item.name.as_str()));
        let sections: [(&str, &Vec<String>); 7] = [
            ("readable_fields", &self.structs.iter().map(render_struct).collect()),
            ("struct_literals", &literals.map(render_struct).collect()),
            ("exhaustive_enums", &self.exhaustive_enums),
            ("open_enums", &self.open_enums),
            ("constants", &self.constants),
            ("functions", &self.functions),
            ("async_functions", &self.async_functions),
        ];
        sections.map(|(name, lines)| format!("{name}! {{\n    {}\n}}\n", lines.join("\n    "))).join("\n")
    }
}

/// The first line of each field or variant of the struct or enum that starts at `item[0]`.
fn members<'a>(item: &[&'a str]) -> Vec<&'a str> {
    if !item[0].ends_with('{') {
        return Vec::new();
    }
    let indentation = |line: &str| line.len() - line.trim_start().len();
    let outer = indentation(item[0]);
    let body = item[1..].iter().filter(|line| !line.is_empty()).take_while(|line| indentation(line) > outer);
    let first_lines = body.filter(|line| indentation(line) == outer + 4).map(|line| line.trim());
    first_lines.filter(|line| line.starts_with(char::is_alphabetic)).collect()
}

fn words(text: &str) -> Vec<&str> {
    let is_separator = |character: char| !character.is_alphanumeric() && character != '_';
    text.split(is_separator).filter(|word| !word.is_empty()).collect()
}
