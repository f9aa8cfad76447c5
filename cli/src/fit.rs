//! Fits text to the width of a terminal without cutting a word, for tables, the progress bar and `dwcp top`. Widths are
//! counted in characters.
use terminal_size::terminal_size_of;

/// The width of output that is not a terminal.
pub(crate) const UNLIMITED: usize = usize::MAX;

/// The width of stdout.
pub(crate) fn stdout_columns() -> usize {
    // Unit tests inherit the developer's terminal, and must not depend on its size.
    let size = terminal_size_of(std::io::stdout()).filter(|_| !cfg!(test));
    size.map_or(UNLIMITED, |(width, _)| width.0.into())
}

/// The width for a progress bar.
pub(crate) fn stderr_columns() -> usize {
    terminal_size_of(std::io::stderr()).map_or(80, |(width, _)| width.0.into())
}

/// A part of a line, including the separator before it.
pub(crate) struct Field {
    /// The field with the lowest value is dropped first.
    pub(crate) importance: u8,
    pub(crate) text: String,
}

/// Joins the fields, after dropping the least important ones until the rest fits.
pub(crate) fn line(mut fields: Vec<Field>, columns: usize) -> String {
    while fields.iter().map(|field| width(&field.text)).sum::<usize>() > columns {
        let least = (0..fields.len()).min_by_key(|&index| fields[index].importance);
        fields.remove(least.unwrap_or_default());
    }
    fields.into_iter().map(|field| field.text).collect()
}

/// Splits a text into the part that fits and the rest. It splits between two clauses if that fills at least half of the
/// line, and otherwise between two words or two parts of a path. The first part is empty if not even one word fits.
pub(crate) fn split(text: &str, columns: usize) -> (&str, &str) {
    let Some((end, _)) = text.char_indices().nth(columns) else { return (text, "") };
    let last_after = |is_boundary: fn(&str, &str) -> bool| {
        let mut positions = (1..=end).rev().filter(|&at| text.is_char_boundary(at));
        positions.find(|&at| is_boundary(&text[..at], &text[at..]))
    };
    let clause = last_after(|head, rest| {
        rest.starts_with(" (") || head.ends_with([',', ';']) && rest.starts_with(' ')
    });
    let word = last_after(|head, rest| rest.starts_with(' ') || head.ends_with(['/', ',']));
    let at = clause.filter(|&at| width(&text[..at]) >= columns / 2).or(word).unwrap_or(0);
    (text[..at].trim_end(), text[at..].trim_start())
}

/// The text, or else the part that fits and an ellipsis.
pub(crate) fn shorten(text: &str, columns: usize) -> String {
    if width(text) <= columns {
        return text.to_owned();
    }
    let Some(left) = columns.checked_sub(1) else { return String::new() };
    format!("{}…", split(text, left).0)
}

/// Breaks a text into lines at spaces. A path is broken after a slash only if it is longer than a line.
pub(crate) fn wrap(text: &str, columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        let is_long = width(word) > columns;
        let parts: Vec<&str> = if is_long { word.split_inclusive(['/', ',']).collect() } else { vec![word] };
        for (index, part) in parts.into_iter().enumerate() {
            let gap = if index == 0 { " " } else { "" };
            match lines.last_mut() {
                Some(line) if width(line) + gap.len() + width(part) <= columns => line.extend([gap, part]),
                _ => lines.push(part.to_owned()),
            }
        }
    }
    lines
}

pub(crate) fn width(text: &str) -> usize {
    text.chars().count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_important_field_is_dropped_first() {
        let fitted = |columns| {
            let fields = [(2, "one"), (0, " two"), (1, " three")];
            line(fields.map(|(importance, text)| Field { importance, text: text.to_owned() }).into(), columns)
        };
        assert_eq!([13, 12, 8, 2].map(fitted), ["one two three", "one three", "one", ""]);
    }

    #[test]
    fn a_text_is_split_between_clauses_or_else_words() {
        assert_eq!(split("3 of 12 done, 2 min 07 s left", 22), ("3 of 12 done,", "2 min 07 s left"));
        assert_eq!(split("no, the disk is full", 14), ("no, the disk", "is full"));
        assert_eq!(split("täglich", 7), ("täglich", ""));
        assert_eq!(shorten("send /srv/täglich/a", 16), "send /srv/…");
        assert_eq!([0, 1, 5].map(|columns| shorten("täglich", columns)), ["", "…", "…"]);
    }

    #[test]
    fn wrapping_keeps_every_word() {
        assert_eq!(wrap("no file /srv/images/a.raw here", 17), ["no file", "/srv/images/a.raw", "here"]);
        assert_eq!(wrap("no file /srv/images/a.raw here", 13), ["no file /srv/", "images/a.raw", "here"]);
        assert_eq!(wrap("a  b", UNLIMITED), ["a  b"]);
        assert_eq!(wrap("", 8), [""]);
    }
}
