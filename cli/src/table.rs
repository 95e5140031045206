//! Tables: aligned text for people, JSON for programs.

use serde_json::{Map, Value};
use varve_inspect::units::size;

use super::exit::CliError;
use super::output::{OutputArgs, print_json, print_text};
use super::style::{Style, one_line};

/// One cell of a table.
#[derive(Clone, Debug)]
pub(crate) enum Cell {
    Text(String),
    Number(i64),
    /// With a unit in text, and in bytes in JSON.
    Size(u64),
    /// Unknown, or not applicable.
    None,
}

impl From<&str> for Cell {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for Cell {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<i64> for Cell {
    fn from(number: i64) -> Self {
        Self::Number(number)
    }
}

impl From<i32> for Cell {
    fn from(number: i32) -> Self {
        Self::Number(number.into())
    }
}

impl From<usize> for Cell {
    fn from(number: usize) -> Self {
        Self::Number(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

impl<T: Into<Cell>> From<Option<T>> for Cell {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::None, Into::into)
    }
}

impl Cell {
    /// `OK`, or the error.
    pub(crate) fn status(result: Result<(), impl ToString>) -> Self {
        result.map_or_else(|error| error.to_string().into(), |()| "OK".into())
    }

    /// The IDs of several brokers.
    pub(crate) fn list(ids: &[i32]) -> Self {
        Self::Text(list_of(ids))
    }

    fn text(&self) -> String {
        match self {
            Self::Text(text) => one_line(text),
            Self::Number(number) => number.to_string(),
            Self::Size(bytes) => size(*bytes),
            Self::None => "-".to_owned(),
        }
    }

    fn json(&self) -> Value {
        match self {
            Self::Text(text) => Value::String(text.clone()),
            Self::Number(number) => Value::from(*number),
            Self::Size(bytes) => Value::from(*bytes),
            Self::None => Value::Null,
        }
    }
}

/// A table with headings.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    headings: Vec<&'static str>,
    rows: Vec<Vec<Cell>>,
}

impl Table {
    pub(crate) fn new<const N: usize>(headings: [&'static str; N]) -> Self {
        Self { headings: headings.to_vec(), rows: Vec::new() }
    }

    pub(crate) fn row<const N: usize>(&mut self, cells: [Cell; N]) {
        assert_eq!(cells.len(), self.headings.len());
        self.rows.push(cells.to_vec());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Removes the last column. Commands use this if the column is empty.
    pub(crate) fn drop_last_column(&mut self) {
        self.headings.pop();
        for row in &mut self.rows {
            row.pop();
        }
    }

    /// Returns the rows as JSON objects. The names of the fields are the headings in lower case,
    /// with `_` instead of `-`.
    pub(crate) fn json(&self) -> Value {
        let rows = self.rows.iter().map(|row| {
            let fields = self.headings.iter().zip(row);
            let object: Map<String, Value> = fields
                .map(|(heading, cell)| (heading.to_lowercase().replace('-', "_"), cell.json()))
                .collect();
            Value::Object(object)
        });
        Value::Array(rows.collect())
    }

    /// The table as aligned text: numbers to the right, texts to the left.
    pub(crate) fn text(&self, style: Style) -> String {
        let mut layout = comfy_table::Table::new();
        layout.load_style(comfy_table::presets::NOTHING).set_header(&self.headings);
        layout.add_rows(self.rows.iter().map(|row| row.iter().map(Cell::text)));
        for (index, column) in layout.column_iter_mut().enumerate() {
            column.set_padding((0, 2));
            let mut cells = self.rows.iter().map(|row| &row[index]);
            if !self.rows.is_empty() && cells.all(|cell| !matches!(cell, Cell::Text(_))) {
                column.set_cell_alignment(comfy_table::CellAlignment::Right);
            }
        }
        let text = layout.trim_fmt();
        match text.split_once('\n') {
            Some((headings, rows)) => format!("{}\n{rows}", style.bold(headings)),
            None => style.bold(&text),
        }
    }

    /// Prints the table in the selected format.
    pub(crate) fn print(&self, output: &OutputArgs) -> Result<(), CliError> {
        if output.is_json() {
            print_json(&self.json())
        } else {
            print_text(&self.text(Style::of_stdout()))
        }
    }
}

/// The IDs of several brokers, such as `[1 2 3]`.
pub(crate) fn list_of(ids: &[i32]) -> String {
    let words: Vec<String> = ids.iter().map(i32::to_string).collect();
    format!("[{}]", words.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_align_numbers_to_the_right() {
        let mut table = Table::new(["NAME", "PARTITIONS", "LAG-TIME"]);
        table.row(["orders".into(), 12.into(), Cell::None]);
        table.row(["a".into(), 3.into(), Cell::Number(5)]);
        assert_eq!(
            table.text(Style::plain()),
            "NAME    PARTITIONS  LAG-TIME\norders          12         -\na                3         5"
        );
        assert_eq!(
            table.json().to_string(),
            r#"[{"lag_time":null,"name":"orders","partitions":12},{"lag_time":5,"name":"a","partitions":3}]"#
        );
    }
}
