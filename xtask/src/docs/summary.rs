//! Derives mdBook's table of contents from the manual's index, so that the list of pages exists only once.
use std::fmt::Write as _;

/// Each second-level heading of `index` becomes a part, and each list item that starts with a link to a page becomes a
/// chapter. A nested item becomes a nested chapter.
pub(super) fn of(index: &str) -> String {
    let mut summary = String::from("[DWCP](README.md)\n[Contents](docs/README.md)\n");
    for line in index.lines() {
        let item = line.trim_start();
        let written = if let Some(heading) = line.strip_prefix("## ") {
            writeln!(summary, "\n# {heading}\n")
        } else if let Some((title, path)) = page(item) {
            writeln!(summary, "{}- [{title}]({path})", &line[..line.len() - item.len()])
        } else {
            continue;
        };
        written.expect("writing to a String cannot fail");
    }
    summary
}

/// The title of an item's page, and its path from the repository's root.
fn page(item: &str) -> Option<(&str, String)> {
    let (title, rest) = item.strip_prefix("- [")?.split_once("](")?;
    let (link, _) = rest.split_once(')')?;
    let path = link.strip_prefix("../").map_or_else(|| format!("docs/{link}"), str::to_owned);
    path.ends_with(".md").then_some((title, path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::install::manifest::DOCUMENTS;

    #[test]
    fn headings_become_parts_and_items_become_chapters() {
        let index = "# Manual\n\nSee [a](a.md).\n\n## Use\n\n- [B](guide/b.md): text with [a](a.md).\n  - [C](../C.md): more.\n\
                     - [API](openapi.json): no page.\n";
        let expected = "\n# Use\n\n- [B](docs/guide/b.md)\n  - [C](C.md)\n";
        assert!(of(index).ends_with(expected), "{}", of(index));
    }

    #[test]
    fn the_index_lists_every_page_once() {
        let summary = of(&std::fs::read_to_string(crate::shell::root().join("docs/README.md")).unwrap());
        for page in DOCUMENTS.iter().filter(|document| document.ends_with(".md")) {
            assert_eq!(
                summary.matches(&format!("]({page})")).count(),
                1,
                "list {page} once in docs/README.md"
            );
        }
    }
}
