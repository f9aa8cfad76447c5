//! Text tables, used by all commands that print lists.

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
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new(columns: &[(&'static str, Align)]) -> Self {
        Self { columns: columns.to_vec(), rows: Vec::new() }
    }

    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        let row: Vec<String> = cells.into_iter().collect();
        assert_eq!(row.len(), self.columns.len(), "a row has one cell for each column");
        self.rows.push(row);
    }

    /// Renders the table as newline-terminated lines. Widths are counted in characters.
    pub(crate) fn render(&self) -> String {
        let head: Vec<String> = self.columns.iter().map(|(name, _)| (*name).to_owned()).collect();
        let lines: Vec<&Vec<String>> = std::iter::once(&head).chain(&self.rows).collect();
        let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..self.columns.len()).map(width).collect();
        let mut text = String::new();
        for line in lines {
            let mut rendered = String::new();
            for (column, cell) in line.iter().enumerate() {
                let width = widths[column];
                match self.columns[column].1 {
                    Align::Left => rendered.push_str(&format!("{cell:<width$}  ")),
                    Align::Right => rendered.push_str(&format!("{cell:>width$}  ")),
                }
            }
            text.push_str(rendered.trim_end());
            text.push('\n');
        }
        text
    }
}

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
}
