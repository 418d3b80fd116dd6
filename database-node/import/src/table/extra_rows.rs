//! Recognises rows that are not records: totals, and the repeated headers of concatenated files.

use crate::table::cells::Cell;

/// In lower case.
const TOTAL_LABELS: [&str; 14] = [
    "total",
    "totals",
    "grand total",
    "subtotal",
    "sub total",
    "sub-total",
    "sum",
    "summe",
    "zwischensumme",
    "gesamt",
    "gesamtergebnis",
    "total général",
    "totale",
    "totaal",
];

/// Whether import may take a row that starts with this cell for a row of totals.
#[must_use]
pub fn is_total_label(cell: &str) -> bool {
    let label = cell.trim().trim_end_matches([':', ' ']);
    TOTAL_LABELS.iter().any(|word| word.eq_ignore_ascii_case(label))
}

/// Whether the row has a label and a figure. Unless it is the last row, any other text makes it a record, such as that of
/// a company named Total.
pub(super) fn is_total(cells: &[Cell<'_>], is_last: bool) -> bool {
    let mut filled = cells.iter().filter(|cell| !cell.is_blank());
    filled.next().is_some_and(|cell| is_total_label(&cell.text))
        && filled.clone().any(|cell| cell.text.contains(char::is_numeric))
        && (is_last || !filled.any(|cell| cell.text.contains(char::is_alphabetic)))
}
