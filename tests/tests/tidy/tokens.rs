//! A minimal Rust lexer that skips comments and literals. Used by the rules for source files.

/// An identifier, keyword, number or punctuation mark. `::` and `->` are one token each.
#[derive(Clone, Copy)]
pub(crate) struct Token<'a> {
    /// Counted from 1.
    pub(crate) line: usize,
    pub(crate) text: &'a str,
}

/// Every identifier and keyword, with its line (from 1).
pub(crate) fn words(source: &str) -> Vec<(usize, &str)> {
    let words = tokens(source).into_iter().filter(|token| token.text.bytes().all(is_word));
    words.map(|token| (token.line, token.text)).collect()
}

pub(crate) fn tokens(source: &str) -> Vec<Token<'_>> {
    let mut scanner = Scanner { source, at: 0, line: 1 };
    let mut tokens = Vec::new();
    while let Some(byte) = scanner.peek(0) {
        let line = scanner.line;
        match (byte, scanner.peek(1)) {
            (b'/', Some(b'/')) => scanner.skip_until(b'\n'),
            (b'/', Some(b'*')) => scanner.skip_block_comment(),
            (b'"', _) => scanner.skip_string(),
            (b'\'', _) => scanner.skip_character_or_lifetime(),
            (b':', Some(b':')) | (b'-', Some(b'>')) => tokens.push(Token { line, text: scanner.take(2) }),
            _ if is_word(byte) => {
                let text = scanner.take_word();
                if scanner.starts_raw_string(text) {
                    scanner.skip_raw_string();
                } else {
                    tokens.push(Token { line, text });
                }
            }
            _ if byte.is_ascii_whitespace() => scanner.advance(1),
            _ => tokens.push(Token { line, text: scanner.take(1) }),
        }
    }
    tokens
}

/// The text of the token at `index`, or an empty string past the end.
pub(crate) fn text_at<'a>(tokens: &[Token<'a>], index: usize) -> &'a str {
    tokens.get(index).map_or("", |token| token.text)
}

/// The index after the bracket that closes the one at `start`. If that token is not a bracket, returns the next index.
pub(crate) fn skip_group(tokens: &[Token<'_>], start: usize) -> usize {
    let open = text_at(tokens, start);
    let close = match open {
        "(" => ")",
        "[" => "]",
        "{" => "}",
        "<" => ">",
        _ => return start + 1,
    };
    let mut depth = 0;
    for (index, token) in tokens.iter().enumerate().skip(start) {
        depth += i32::from(token.text == open) - i32::from(token.text == close);
        if depth == 0 {
            return index + 1;
        }
    }
    tokens.len()
}

struct Scanner<'a> {
    source: &'a str,
    at: usize,
    line: usize,
}

impl<'a> Scanner<'a> {
    fn peek(&self, ahead: usize) -> Option<u8> {
        self.source.as_bytes().get(self.at + ahead).copied()
    }

    fn advance(&mut self, count: usize) {
        for _ in 0..count {
            self.line += usize::from(self.peek(0) == Some(b'\n'));
            self.at += 1;
        }
    }

    fn skip_until(&mut self, end: u8) {
        while self.peek(0).is_some_and(|byte| byte != end) {
            self.advance(1);
        }
    }

    /// Block comments can be nested.
    fn skip_block_comment(&mut self) {
        let mut depth = 0_usize;
        while self.peek(0).is_some() {
            match (self.peek(0), self.peek(1)) {
                (Some(b'/'), Some(b'*')) => {
                    depth += 1;
                    self.advance(2);
                }
                (Some(b'*'), Some(b'/')) => {
                    depth -= 1;
                    self.advance(2);
                }
                _ => self.advance(1),
            }
            if depth == 0 {
                return;
            }
        }
    }

    fn skip_string(&mut self) {
        self.advance(1);
        while let Some(byte) = self.peek(0) {
            match byte {
                b'\\' => self.advance(2),
                b'"' => return self.advance(1),
                _ => self.advance(1),
            }
        }
    }

    /// `'x'` and `'\''` are character literals. `'x` is a lifetime, and only its quote is skipped.
    fn skip_character_or_lifetime(&mut self) {
        if self.peek(1) == Some(b'\\') {
            self.advance(3);
            self.skip_until(b'\'');
            return self.advance(1);
        }
        let rest = self.source.get(self.at + 1..).unwrap_or_default();
        let mut characters = rest.char_indices().skip(1);
        match characters.next() {
            Some((end, '\'')) => self.advance(end + 2),
            _ => self.advance(1),
        }
    }

    fn take(&mut self, count: usize) -> &'a str {
        self.advance(count);
        &self.source[self.at - count..self.at]
    }

    fn take_word(&mut self) -> &'a str {
        let start = self.at;
        while self.peek(0).is_some_and(is_word) {
            self.advance(1);
        }
        &self.source[start..self.at]
    }

    fn starts_raw_string(&self, prefix: &str) -> bool {
        let hashes = self.hashes();
        matches!(prefix, "r" | "br" | "cr") && self.peek(hashes) == Some(b'"')
    }

    fn skip_raw_string(&mut self) {
        let hashes = self.hashes();
        let end = format!("\"{}", "#".repeat(hashes));
        self.advance(hashes + 1);
        let length = self.source[self.at..].find(&end).map_or(self.source.len(), |found| found + end.len());
        self.advance(length);
    }

    fn hashes(&self) -> usize {
        self.source.as_bytes()[self.at..].iter().take_while(|&&byte| byte == b'#').count()
    }
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte >= 0x80
}

#[test]
fn comments_and_literals_hold_no_words() {
    let source = r####"
        // unsafe one
        /* unsafe /* nested */ unsafe */
        let a = "unsafe \" unsafe"; let b = r#"unsafe " unsafe"#; let c = b"unsafe"; let d = br"unsafe";
        let e = '"'; let f = '\''; let g: &'static str = "unsafe"; let h = 'é';
        unsafe_code();
    "####;
    assert!(words(source).iter().all(|(_, word)| *word != "unsafe"), "{:?}", words(source));
    assert!(words(source).contains(&(6, "unsafe_code")));
}

#[test]
fn code_is_seen_with_its_line() {
    assert_eq!(
        words("fn a<'b>() {\n    unsafe { c() }\n}").iter().find(|(_, word)| *word == "unsafe"),
        Some(&(2, "unsafe"))
    );
    assert!(words("let x = 'a'; unsafe {}").contains(&(1, "unsafe")));
    assert!(words("let x = \"a\"; unsafe {}").contains(&(1, "unsafe")));
}
