//! Splits a list into lines while it is read, so that its length does not matter.
use std::io::{BufRead as _, BufReader, Read};

/// Yields the lines that are not empty. As in rsync, a carriage return also ends a line, unless NULs separate them.
pub(super) struct LineReader<R> {
    input: BufReader<R>,
    /// A newline or a NUL.
    separator: u8,
    /// The list's name in messages.
    shown: String,
    skips_comments: bool,
    /// The text up to the next separator.
    text: Vec<u8>,
    /// The number of bytes in `text` that have been yielded or skipped.
    used: usize,
    /// The number of those that belong to complete lines.
    complete: usize,
    /// Counts the separators.
    number: usize,
}

impl<R: Read> LineReader<R> {
    pub(super) fn new(input: R, separator: u8, shown: String) -> Self {
        let input = BufReader::with_capacity(BUFFER_BYTES, input);
        Self {
            input,
            separator,
            shown,
            skips_comments: false,
            text: Vec::new(),
            used: 0,
            complete: 0,
            number: 0,
        }
    }

    pub(super) fn without_comments(self) -> Self {
        Self { skips_comments: true, ..self }
    }

    /// The next line, with its number.
    pub(super) fn next(&mut self) -> Result<Option<(usize, &[u8])>, String> {
        loop {
            if self.used >= self.complete && !self.read()? {
                return Ok(None);
            }
            let rest = &self.text[self.used..self.complete];
            let ends_early = self.separator != 0 && rest.contains(&b'\r');
            let length =
                if ends_early { rest.iter().take_while(|byte| **byte != b'\r').count() } else { rest.len() };
            let line = self.used..self.used + length;
            self.used = line.end + 1;
            if length > 0 && !(self.skips_comments && is_comment(&self.text[line.clone()])) {
                return Ok(Some((self.number, &self.text[line])));
            }
        }
    }

    /// Reads up to the next separator. Returns false at the end of the input.
    fn read(&mut self) -> Result<bool, String> {
        let shown = &self.shown;
        // An incomplete line stays. The separator before it goes.
        self.text.drain(..self.text.len().min(self.complete + usize::from(self.number > 0)));
        let room = LINE_BYTES_MAX + 1 - self.text.len();
        let read = (&mut self.input).take(room as u64).read_until(self.separator, &mut self.text);
        read.map_err(|error| format!("cannot read {shown}: {error}"))?;
        if self.text.is_empty() {
            return Ok(false);
        }
        self.used = 0;
        self.number += 1;
        if self.number == 1 {
            if self.text.starts_with(b"\xff\xfe") || self.text.starts_with(b"\xfe\xff") {
                return Err(format!("{shown} is in UTF-16; save it as UTF-8"));
            }
            if self.text.starts_with(BYTE_ORDER_MARK) {
                self.used = BYTE_ORDER_MARK.len();
            }
        }
        if self.separator != 0 && self.text.contains(&0) {
            return Err(format!("{shown} contains NUL bytes; add --from0 if they separate its lines"));
        }
        self.complete = if self.text.last() == Some(&self.separator) {
            self.text.len() - 1
        } else if self.text.len() <= LINE_BYTES_MAX {
            // The last line needs no separator.
            self.text.len()
        } else {
            // A list with only carriage returns is read in parts.
            let last = self.text.iter().rposition(|byte| *byte == b'\r' && self.separator != 0);
            last.ok_or_else(|| {
                format!("{shown} has a line of more than {} MiB; is it a list?", LINE_BYTES_MAX >> 20)
            })?
        };
        Ok(true)
    }
}

pub(super) fn is_comment(line: &[u8]) -> bool {
    matches!(line.first(), Some(b'#' | b';'))
}

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
const BUFFER_BYTES: usize = 64 << 10;
/// No path is that long, but a comment may be.
const LINE_BYTES_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(text: &[u8], separator: u8) -> Result<Vec<String>, String> {
        let mut reader = LineReader::new(text, separator, "list".to_owned()).without_comments();
        let mut lines = Vec::new();
        while let Some((_, line)) = reader.next()? {
            lines.push(String::from_utf8_lossy(line).into_owned());
        }
        Ok(lines)
    }

    #[test]
    fn every_kind_of_line_ending_works() {
        assert_eq!(lines(b"\xef\xbb\xbfa\r\n\n#b\nc\rd\r;e\nf", b'\n').unwrap(), ["a", "c", "d", "f"]);
        assert_eq!(lines(b"\0a\r\nb\0\0c\0", 0).unwrap(), ["a\r\nb", "c"]);
        assert!(lines(b"", b'\n').unwrap().is_empty() && lines(BYTE_ORDER_MARK, b'\n').unwrap().is_empty());
        let names = Vec::from_iter((0..3000).map(|number| format!("{number:0999}x")));
        assert!(lines(names.join("\r").as_bytes(), b'\n').unwrap() == names);
    }

    #[test]
    fn a_file_that_is_no_list_is_refused() {
        assert!(lines(b"a\nb\0", b'\n').unwrap_err().contains("--from0"));
        assert!(lines(b"\xff\xfea\0", b'\n').unwrap_err().contains("UTF-16"));
        assert!(lines(&vec![b'a'; 2 * LINE_BYTES_MAX], 0).unwrap_err().contains("more than 1 MiB"));
    }
}
