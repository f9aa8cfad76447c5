//! `docs`: builds the manual as a searchable site with mdBook, and checks the site's links. The pages are the files of
//! the repository, and `docs/README.md` gives their order.
mod links;
mod summary;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use crate::install::manifest::DOCUMENTS;
use crate::{Outcome, setup, shell};

pub(crate) fn run(arguments: &[String]) -> Result<Outcome> {
    if !arguments.is_empty() {
        eprintln!("docs takes no arguments");
        return Ok(Outcome::Usage);
    }
    println!("open {} in a browser", build()?.join("index.html").display());
    Ok(Outcome::Done)
}

/// Returns the site's directory.
///
/// # Errors
/// mdBook cannot be built or fails, or the site has a broken link.
pub(crate) fn build() -> Result<PathBuf> {
    let mdbook = setup::mdbook()?;
    let book = shell::target().join("manual");
    if book.exists() {
        fs::remove_dir_all(&book).with_context(|| book.display().to_string())?;
    }
    stage(&shell::root(), &book)?;
    shell::run_quietly(shell::command(mdbook).arg("build").arg(&book))?;
    let site = book.join("site");
    let broken = links::broken(&site)?;
    ensure!(broken.is_empty(), "the site has broken links:\n{}", broken.join("\n"));
    Ok(site)
}

/// Copies the installed documents into a book. They keep their relative paths, so that their links keep working.
fn stage(root: &Path, book: &Path) -> Result<()> {
    let write = |path: &str, bytes: &[u8]| {
        let file = book.join(path);
        fs::create_dir_all(file.parent().unwrap_or(book))
            .and_then(|()| fs::write(&file, bytes))
            .context(path.to_owned())
    };
    for document in DOCUMENTS {
        let mut bytes = fs::read(root.join(document)).context(*document)?;
        if document.ends_with(".md") {
            bytes = rename_links(&String::from_utf8(bytes).context(*document)?).into_bytes();
        }
        write(&format!("src/{}", document.replace(README, INDEX)), &bytes)?;
    }
    let index = fs::read_to_string(root.join("docs/README.md")).context("docs/README.md")?;
    write("src/SUMMARY.md", rename_links(&summary::of(&index)).as_bytes())?;
    write("book.toml", include_bytes!("book.toml"))?;
    write("manual.css", include_bytes!("manual.css"))
}

/// mdBook turns a README into `index.html`, but does not adapt the links to it.
fn rename_links(page: &str) -> String {
    [")", "#"]
        .iter()
        .fold(page.to_owned(), |page, end| page.replace(&format!("{README}{end}"), &format!("{INDEX}{end}")))
}

const README: &str = "README.md";
const INDEX: &str = "index.md";
