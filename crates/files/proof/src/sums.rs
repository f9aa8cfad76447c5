//! `SHA256SUMS`, in the format of GNU's sha256sum(1). A line that starts with a backslash has escapes in its path.
use std::io::{self, BufRead as _, BufReader, Read};

use ring::digest::{Context, SHA256};

/// A SHA-256 digest.
pub type Digest = [u8; 32];

/// The maximum size of a list.
pub const LIST_BYTES_MAX: usize = 64 << 20;

/// A list that is being written.
#[derive(Debug, Default)]
pub struct Sums {
    pub(crate) text: Vec<u8>,
    pub(crate) files: u64,
    pub(crate) bytes: u64,
}

impl Sums {
    /// Adds a file with its relative path. Returns false if the list is full.
    #[must_use]
    pub fn push(&mut self, path: &[u8], digest: &Digest, size: u64) -> bool {
        let line = line(path, digest);
        if self.text.len() + line.len() > LIST_BYTES_MAX {
            return false;
        }
        self.text.extend(line);
        self.files += 1;
        self.bytes = self.bytes.saturating_add(size);
        true
    }
}

/// Reads a file to its end, and returns its digest and its size.
///
/// # Errors
/// The reader's error.
pub fn digest_of(file: impl Read) -> io::Result<(Digest, u64)> {
    let (mut reader, mut context, mut size) =
        (BufReader::with_capacity(READ_BYTES, file), Context::new(&SHA256), 0);
    loop {
        let bytes = reader.fill_buf()?;
        if bytes.is_empty() {
            return Ok((finish(context), size));
        }
        context.update(bytes);
        let length = bytes.len();
        size += length as u64;
        reader.consume(length);
    }
}

pub(crate) fn digest_of_bytes(bytes: &[u8]) -> Digest {
    let mut context = Context::new(&SHA256);
    context.update(bytes);
    finish(context)
}

fn finish(context: Context) -> Digest {
    context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn line(path: &[u8], digest: &Digest) -> Vec<u8> {
    let mut name = Vec::new();
    for byte in path {
        match ESCAPES.iter().find(|(plain, _)| plain == byte) {
            Some((_, letter)) => name.extend([b'\\', *letter]),
            None => name.push(*byte),
        }
    }
    let mark: &[u8] = if name.len() > path.len() { b"\\" } else { b"" };
    // sha256sum reads its standard input for the name `-`.
    let name: &[u8] = if name == b"-" { b"./-" } else { &name };
    [mark, hex::encode(digest).as_bytes(), b"  ", name, b"\n"].concat()
}

/// The paths and digests of a list. It accepts only what [`Sums`] writes, so that sha256sum cannot read it differently,
/// and only paths that stay below their directory.
pub(crate) fn parse(text: &[u8]) -> Option<Vec<(Vec<u8>, Digest)>> {
    text.split_inclusive(|byte| *byte == b'\n').map(parse_line).collect()
}

fn parse_line(text: &[u8]) -> Option<(Vec<u8>, Digest)> {
    let (digits, rest) = text.strip_prefix(b"\\").unwrap_or(text).split_at_checked(64)?;
    let digest = hex::FromHex::from_hex(digits).ok()?;
    let name = rest.strip_prefix(b"  ")?.strip_suffix(b"\n")?;
    let (mut bytes, mut path) = (name.strip_prefix(b"./").unwrap_or(name).iter(), Vec::new());
    while let Some(byte) = bytes.next() {
        if *byte == b'\\' {
            let escaped = bytes.next()?;
            path.push(ESCAPES.iter().find(|(_, letter)| letter == escaped)?.0);
        } else {
            path.push(*byte);
        }
    }
    let is_name = |part: &[u8]| !matches!(part, b"" | b"." | b"..") && !part.contains(&0);
    (path.split(|byte| *byte == b'/').all(is_name) && line(&path, &digest) == text).then_some((path, digest))
}

const ESCAPES: [(u8, u8); 3] = [(b'\\', b'\\'), (b'\n', b'n'), (b'\r', b'r')];
const READ_BYTES: usize = 128 << 10;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 2000, ..ProptestConfig::default() })]

        #[test]
        fn every_path_inside_the_directory_survives_and_no_other(path in "[-a./\\\\nr\n\r *\0]{0,6}") {
            let is_inside = path.split('/').all(|name| !matches!(name, "" | "." | "..")) && !path.contains('\0');
            let parsed = parse(&line(path.as_bytes(), &[7; 32]));
            if is_inside {
                prop_assert_eq!(parsed, Some(vec![(path.into_bytes(), [7; 32])]));
            } else if path != "./-" {
                prop_assert_eq!(parsed, None);
            }
        }

        #[test]
        fn an_accepted_list_has_one_spelling(text in "(\\\\?0{63}[0aA] [ *]?[-a./\\\\n\r]{0,4}\n?){0,3}") {
            if let Some(files) = parse(text.as_bytes()) {
                let written = files.iter().flat_map(|(path, digest)| line(path, digest));
                prop_assert_eq!(Vec::from_iter(written), text.into_bytes());
            }
        }
    }
}
