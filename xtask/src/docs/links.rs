//! Finds the broken links of a built site. The tidy tests check the Markdown files, but mdBook names anchors differently
//! from GitHub, and the site has only the installed files.
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

/// One line for each link that leads to no file of the site, or to no anchor in it.
pub(super) fn broken(site: &Path) -> Result<Vec<String>> {
    let mut broken = Vec::new();
    for page in pages(site)? {
        let text = fs::read_to_string(&page).with_context(|| page.display().to_string())?;
        let Some((_, content)) = text.split_once("<main>") else { continue };
        let content = content.split_once("</main>").map_or(content, |(content, _)| content);
        let links = ["<a href=\"", "<img src=\""].into_iter().flat_map(|start| content.split(start).skip(1));
        let links = links.filter_map(|rest| rest.split('"').next()).filter(|link| !link.contains(':'));
        for link in links.filter(|link| !resolves(&page, link)) {
            broken.push(format!("{}: {link}", page.strip_prefix(site).unwrap_or(&page).display()));
        }
    }
    Ok(broken)
}

fn resolves(page: &Path, link: &str) -> bool {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { page.to_owned() } else { page.with_file_name(path) };
    if anchor.is_empty() {
        return target.is_file();
    }
    fs::read_to_string(target).is_ok_and(|text| text.contains(&format!(" id=\"{anchor}\"")))
}

fn pages(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).with_context(|| directory.display().to_string())? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(pages(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "html") {
            found.push(path);
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_page_image_or_anchor_is_reported() {
        let site = tempfile::tempdir().unwrap();
        fs::create_dir(site.path().join("guide")).unwrap();
        fs::write(site.path().join("index.html"), r#"<main><h1 id="top"></h1></main>"#).unwrap();
        let links = ["../index.html#top", "../index.html#gone", "gone.html", "#own", "https://example.net/"];
        let links = links.map(|link| format!(r#"<a href="{link}">"#)).concat();
        let page = format!(r#"<main><h1 id="own"></h1>{links}<img src="gone.svg"></main>"#);
        fs::write(site.path().join("guide/a.html"), page).unwrap();
        let expected =
            ["../index.html#gone", "gone.html", "gone.svg"].map(|link| format!("guide/a.html: {link}"));
        assert_eq!(broken(site.path()).unwrap(), expected);
    }
}
