//! What both ends of a transfer have, so that only differences to it need to be sent. A receiver has the file that an
//! object replaces ([`contents`] knows its name by content), or one that is like it under another name ([`stock`]); a
//! sender has what it sent before ([`kept`]), and knows which of that a new file is like ([`sent`]). Where both have
//! the same content, [`against`] makes it ready for the search; where only the receiver has it, its signature says
//! which parts of the new file are there ([`signing`]). What was received is of use the other way, too ([`received`]).
//! [`search`] is what a worker does with all that for each chunk.
mod against;
mod archive;
mod asked;
mod contents;
#[cfg(test)]
mod damage;
mod file;
mod keeping;
mod kept;
mod maps;
mod notes;
mod packed;
mod received;
mod sample;
mod search;
mod sent;
mod shelf;
mod signing;
mod stock;
mod store;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

pub use against::{Against, Ground, Map, WHOLE_BYTES_MAX};
pub use asked::{Answer, Wish};
pub use contents::{Contents, Formers, Naming};
pub use file::{FileBaseline, Front, Only};
pub use kept::{Kept, KeptFigures};
pub use received::Received;
pub use sample::{Worth, weigh};
pub use search::{Search, Ways};
pub use sent::{Before, Features, LIKE_MAX, SentTo};
pub use signing::{Heard, Hearing, Question, Shared, Signed, Signing};
pub use stock::{Candidate, Coming, Likeness, Stock};
pub(crate) use store::has_room;

/// Puts a list in the place of its former one. It tells what is moved from where to where: other users may not read it.
fn replace(list: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = list.with_extension("new");
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
    file.write_all(bytes)?;
    fs::rename(new, list)
}
