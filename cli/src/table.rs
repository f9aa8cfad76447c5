//! Text tables, used by all commands that print lists. A table that is too wide for the terminal drops whole columns, and
//! then wraps its last one. Piped output has every column, and one line for each row.
use crate::fit;

/// Alignment of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Align {
    Left,
    Right,
}

/// A header and rows, each with one cell per column.
#[derive(Debug)]
pub(crate) struct Table {
    columns: Vec<(&'static str, Align)>,
    /// The names of the columns that may be dropped, the least important first.
    optional: &'static [&'static str],
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new(columns: &[(&'static str, Align)]) -> Self {
        Self { columns: columns.to_vec(), optional: &[], rows: Vec::new() }
    }

    /// Names the columns that a narrow terminal may lose, the least important first.
    pub(crate) fn dropping(self, optional: &'static [&'static str]) -> Self {
        let is_column = |name: &&str| self.columns.iter().any(|(column, _)| column == name);
        assert!(optional.iter().all(is_column), "{optional:?} are columns of the table");
        Self { optional, ..self }
    }

    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        let row: Vec<String> = cells.into_iter().collect();
        assert_eq!(row.len(), self.columns.len(), "a row has one cell for each column");
        self.rows.push(row);
    }

    /// Renders the table for stdout, as newline-terminated lines.
    pub(crate) fn render(&self) -> String {
        self.wrapped_rows(fit::stdout_columns()).concat()
    }

    /// The header and each row, as one or more newline-terminated lines.
    pub(crate) fn wrapped_rows(&self, columns: usize) -> Vec<String> {
        let shown = self.shown_columns(columns, WRAPPED_WIDTH);
        let text_width = shown.last().map_or(0, |last| last.width);
        let indent = total_width(&shown) - text_width;
        let wrap = |line: String| {
            let (head, text) =
                line.split_at(line.char_indices().nth(indent).map_or(line.len(), |(at, _)| at));
            if fit::width(&line) <= columns {
                return format!("{line}\n");
            }
            // If the other columns fill the terminal, the last one starts below them.
            let (head, indent) = match columns.saturating_sub(indent) {
                WRAP_WIDTH_MIN.. => (head.to_owned(), indent),
                _ if text.is_empty() => return format!("{line}\n"),
                _ => (format!("{}\n{GAP}", head.trim_end()), GAP.len()),
            };
            let lines = fit::wrap(text, columns.saturating_sub(indent));
            format!("{head}{}\n", lines.join(&format!("\n{:indent$}", "")))
        };
        self.lines(&shown).map(wrap).collect()
    }

    /// Renders one line for each row, for a screen. The caller shortens the lines that are still too long.
    pub(crate) fn render_unwrapped(&self, columns: usize) -> String {
        self.lines(&self.shown_columns(columns, SHORTENED_WIDTH)).map(|line| line + "\n").collect()
    }

    /// The last column can be wrapped or shortened, so it claims at most `text_width`. A long message or path there then
    /// does not displace all other columns.
    fn shown_columns(&self, columns: usize, text_width: usize) -> Vec<Shown> {
        let all = (0..self.columns.len())
            .map(|index| Shown { index, width: self.cells(index).map(fit::width).max().unwrap_or(0) });
        let mut shown: Vec<Shown> = all.collect();
        // A table may end with an unnamed column that no row uses.
        shown.pop_if(|last| last.width == 0);
        let excess = shown.last().map_or(0, |last| last.width.saturating_sub(text_width));
        for name in self.optional {
            if total_width(&shown) > columns.saturating_add(excess) {
                shown.retain(|column| self.columns[column.index].0 != *name);
            }
        }
        shown
    }

    /// The name and the cells of a column.
    fn cells(&self, index: usize) -> impl Iterator<Item = &str> {
        std::iter::once(self.columns[index].0).chain(self.rows.iter().map(move |row| row[index].as_str()))
    }

    fn lines(&self, shown: &[Shown]) -> impl Iterator<Item = String> {
        let mut lines = vec![String::new(); self.rows.len() + 1];
        for &Shown { index, width } in shown {
            for (line, cell) in lines.iter_mut().zip(self.cells(index)) {
                let padding = " ".repeat(width - fit::width(cell));
                match self.columns[index].1 {
                    Align::Left => line.extend([cell, &padding, GAP]),
                    Align::Right => line.extend([&padding, cell, GAP]),
                }
            }
        }
        lines.into_iter().map(|line| line.trim_end().to_owned())
    }
}

/// A column that is printed.
struct Shown {
    index: usize,
    width: usize,
}

fn total_width(shown: &[Shown]) -> usize {
    shown.iter().map(|column| column.width + GAP.len()).sum::<usize>().saturating_sub(GAP.len())
}

const GAP: &str = "  ";
/// Other columns are dropped to give the last one this width, if it needs it.
const WRAPPED_WIDTH: usize = 24;
const SHORTENED_WIDTH: usize = 16;
const WRAP_WIDTH_MIN: usize = 12;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let mut table = Table::new(&[("NAME", Align::Left), ("LANES", Align::Right), ("NOTE", Align::Left)]);
        table.row(["berlin".to_owned(), "7".to_owned(), String::new()]);
        table.row(["осло".to_owned(), "1024".to_owned(), "x".to_owned()]);
        assert_eq!(table.render(), "NAME    LANES  NOTE\nberlin      7\nосло     1024  x\n");
    }

    fn peers(error: &str) -> Table {
        let columns = ["PEER", "LANES", "ADDRESS", "ERROR"].map(|name| (name, Align::Left));
        let mut table = Table::new(&columns).dropping(&["ADDRESS", "LANES"]);
        table.row(["berlin", "7", "192.0.2.1:9000", error].map(str::to_owned));
        table
    }

    #[test]
    fn a_narrow_terminal_loses_whole_columns_in_the_given_order() {
        let row = |columns| peers("none").wrapped_rows(columns).remove(1);
        assert_eq!(row(36), "berlin  7      192.0.2.1:9000  none\n");
        assert_eq!(row(35), "berlin  7      none\n");
        assert_eq!(row(19), "berlin  none\n");
        assert_eq!(row(10), "berlin\n  none\n");
    }

    #[test]
    fn a_long_last_cell_wraps_below_itself_but_not_in_a_pipe() {
        let table = peers("the certificate of the peer has another fingerprint");
        let wrapped = "berlin  7      the certificate of the peer has\n               another fingerprint\n";
        assert_eq!(table.wrapped_rows(46)[1], wrapped);
        assert_eq!(table.wrapped_rows(fit::UNLIMITED).concat(), table.render_unwrapped(fit::UNLIMITED));
        assert_eq!(table.render_unwrapped(46).lines().count(), 2);
    }
}
