//! Checks the pages of `docs/benchmarks`: each result names its version and machine, and the headlines follow the pages.
use std::fs;
use std::path::Path;

use super::PAGES;
use super::headlines::{HEADLINES, with_stamps};
use super::page::Page;
use super::stamp::{is_stamp, names_origin};
use super::table::VOID_NOTE;

/// The line before a table that describes a method instead of results.
const METHOD: &str = "<!-- method -->";

/// The headers of the result tables that no stamp follows.
fn unstamped_tables(page: &str) -> Vec<&str> {
    let paragraphs: Vec<&str> = page.split("\n\n").map(str::trim).filter(|text| *text != VOID_NOTE).collect();
    let mut headers = Vec::new();
    for (index, paragraph) in paragraphs.iter().enumerate() {
        let Some(header) = paragraph.lines().find(|line| line.starts_with('|')) else { continue };
        let is_method = index > 0 && paragraphs[index - 1] == METHOD;
        let is_stamped = paragraphs.get(index + 1).is_some_and(|next| next.lines().all(is_stamp));
        if !is_method && !is_stamped {
            headers.push(header);
        }
    }
    headers
}

#[test]
fn a_table_needs_a_stamp_of_its_own() {
    let stamp = "*DWCP 1.2.3 on 2 cores of AMD EPYC.*";
    let page = format!("| a |\n\n| b |\n\n{VOID_NOTE}\n\n{stamp}\n\n{METHOD}\n\n| c |\n\nText.\n| d |\n");
    assert_eq!(unstamped_tables(&page), ["| a |", "| d |"]);
}

#[test]
fn every_table_and_chart_names_its_version_and_machine() {
    let index = Path::new(PAGES).with_extension("md");
    let pages = fs::read_dir(PAGES).unwrap().map(|entry| entry.unwrap().path());
    for path in pages.chain([index]) {
        let text = fs::read_to_string(&path).unwrap();
        if path.extension().is_some_and(|extension| extension == "svg") {
            assert!(text.lines().any(names_origin), "{} has no stamp", path.display());
        } else {
            assert_eq!(unstamped_tables(&text), [""; 0], "these tables of {} have no stamp", path.display());
        }
    }
}

#[test]
fn every_headline_has_the_page_the_command_and_the_stamp_of_its_results() {
    let pages = Path::new(PAGES);
    let index = fs::read_to_string(pages.with_extension("md")).unwrap();
    for headline in &HEADLINES {
        let line = headline.line(&index).expect(headline.case);
        let page = Page::find(pages, headline.command).unwrap();
        let name = page.path.file_name().unwrap().display();
        assert!(line.contains(&format!("](benchmarks/{name}")), "{line}");
        assert!(line.ends_with(&format!("| `{}` |", headline.command)), "{line}");
    }
    assert_eq!(index.lines().filter(|line| line.starts_with("| [")).count(), HEADLINES.len());
    assert_eq!(with_stamps(&index, pages).unwrap(), index);
}
