//! Property: a table gives the same documents in every dialect, without flags that describe the dialect.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use crate::{gzip, read, typed, utf16};

const PIECES: &[&str] = &[
    "a", "Tea", "ü", "日本", "🙂", "0", "7", ",", ";", "\t", "|", "\"", "'", " ", "\n", "\r\n", "\r", "=",
    "#", "\\", "{", "[",
];

enum Value {
    Empty,
    String(String),
    /// In hundredths.
    Number(i64),
    Bool(bool),
    Date(u16, u8, u8),
}

struct Table {
    names: Vec<String>,
    types: Vec<&'static str>,
    rows: Vec<Vec<Value>>,
}

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(rng).unwrap()
}

fn random_table(rng: &mut StdRng) -> Table {
    let mut table = Table {
        names: vec!["_id".to_owned()],
        types: vec!["string"],
        rows: Vec::new(),
    };
    for column in 0..rng.random_range(1..6) {
        let name = pick(rng, &["item", "unit price", "Größe", "say \"hi\""]);
        table.names.push(format!("{name}{column}"));
        table
            .types
            .push(pick(rng, &["string", "string", "number", "bool", "date"]));
    }
    for row in 0..rng.random_range(1..12) {
        let mut values = vec![Value::String(format!("k{row}"))];
        for kind in &table.types[1..] {
            values.push(match *kind {
                _ if row > 0 && rng.random_bool(0.15) => Value::Empty,
                "string" => Value::String((0..rng.random_range(1..6)).map(|_| pick(rng, PIECES)).collect()),
                "number" => {
                    Value::Number(rng.random_range(-999_999_999..999_999_999) / pick(rng, &[1, 100_000]))
                }
                "bool" => Value::Bool(rng.random()),
                // The first day settles the order of day and month.
                _ => Value::Date(
                    rng.random_range(1900..2100),
                    rng.random_range(1..=12),
                    rng.random_range(if row == 0 { 13 } else { 1 }..=28),
                ),
            });
        }
        table.rows.push(values);
    }
    table
}

fn number(hundredths: i64, (decimal, thousands): (&str, &str)) -> String {
    let mut digits = (hundredths.abs() / 100).to_string();
    for at in (1..digits.len()).rev().skip(2).step_by(3) {
        digits.insert_str(at, thousands);
    }
    let sign = if hundredths < 0 { "-" } else { "" };
    format!("{sign}{digits}{decimal}{:02}", hundredths.abs() % 100)
}

/// The fields of a row as JSON, starting with the id.
fn fields(table: &Table, row: &[Value]) -> Vec<String> {
    let field = |(name, value): (&String, &Value)| {
        let value = match value {
            Value::Empty => return None,
            Value::String(text) => json!(text).to_string(),
            Value::Number(hundredths) => number(*hundredths, (".", "")),
            Value::Bool(value) => value.to_string(),
            Value::Date(year, month, day) => format!("\"{year}-{month:02}-{day:02}\""),
        };
        Some(format!("{}:{value}", json!(name)))
    };
    table.names.iter().zip(row).filter_map(field).collect()
}

fn write_csv(table: &Table, rng: &mut StdRng) -> String {
    let delimiter = pick(rng, b",;\t|");
    let line_end = pick(rng, &["\n", "\r\n", "\r"]);
    let marks = pick(
        rng,
        &[(".", ""), (".", ","), (",", ""), (",", "."), (",", "\u{a0}")],
    );
    let bools = pick(rng, &[["false", "true"], ["FALSE", "TRUE"], [" No", "Yes "]]);
    let (date_style, empty_columns) = (rng.random_range(0..3), pick(rng, &[0, 0, 2]));
    let name_padding = pick(rng, &["", " "]);
    let mut builder = csv::WriterBuilder::new();
    builder
        .delimiter(delimiter)
        .quote_style(pick(rng, &[csv::QuoteStyle::Necessary, csv::QuoteStyle::Always]));
    let line = |mut cells: Vec<String>| {
        cells.resize(table.names.len() + empty_columns, String::new());
        let mut writer = builder.from_writer(Vec::new());
        writer.write_record(cells).unwrap();
        let text = String::from_utf8(writer.into_inner().unwrap()).unwrap();
        format!("{}{line_end}", text.strip_suffix('\n').unwrap())
    };
    let mut text = match rng.random_range(0..6) {
        0 => format!("sep={}{line_end}", char::from(delimiter)),
        1 => line(vec!["Stock list".to_owned()]) + &line(Vec::new()),
        2 => format!("# Exported today{line_end}"),
        _ => String::new(),
    };
    text += &line(
        table
            .names
            .iter()
            .map(|name| format!("{name}{name_padding}"))
            .collect(),
    );
    for row in &table.rows {
        let cell = |value: &Value| match value {
            Value::Empty => String::new(),
            Value::String(text) => text.clone(),
            Value::Number(hundredths) => number(*hundredths, marks),
            Value::Bool(value) => bools[usize::from(*value)].to_owned(),
            Value::Date(year, month, day) => match date_style {
                0 => format!("{year}-{month:02}-{day:02}"),
                1 => format!("{day:02}.{month:02}.{year}"),
                _ => format!("{month}/{day}/{year}"),
            },
        };
        match rng.random_range(0..12) {
            0 => text += line_end,
            1 => text += &line(Vec::new()),
            _ => {}
        }
        text += &line(row.iter().map(cell).collect());
    }
    text.truncate(text.len() - pick(rng, &[0, line_end.len()]));
    text
}

fn write_json(table: &Table, rng: &mut StdRng) -> String {
    let objects = |open: &str, separator: &str, close: &str| -> Vec<String> {
        let object = |row: &Vec<Value>| format!("{open}{}{close}", fields(table, row).join(separator));
        table.rows.iter().map(object).collect()
    };
    match rng.random_range(0..4) {
        0 => objects("{", ", ", "}").join(pick(rng, &["\n", "\r\n", "\r"])),
        1 => format!("[{}]", objects("{", ",", "}").join(",")),
        2 => format!("[\n{}\n]\n", objects("  {\n    ", ",\n    ", "\n  }").join(",\n")),
        _ => objects("{\n\t", ",\n\t", "\n}").join("\n"),
    }
}

#[test]
fn random_tables_give_the_same_documents_in_random_dialects() {
    for seed in 0..150 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let table = random_table(rng);
        let document =
            |(at, row): (usize, &Vec<Value>)| format!("k{at} {{{}}}", fields(&table, row)[1..].join(","));
        let expected: Vec<String> = table.rows.iter().enumerate().map(document).collect();
        let types = table.names.iter().zip(&table.types);
        let types: Vec<String> = types
            .map(|(name, kind)| format!("{}:{kind}", name.to_lowercase()))
            .collect();
        for _ in 0..4 {
            let (text, name) = if rng.random_bool(0.75) {
                (
                    write_csv(&table, rng),
                    pick(rng, &["t.csv", "T.CSV", "t.txt", "-"]),
                )
            } else {
                (write_json(&table, rng), pick(rng, &["t.json", "-"]))
            };
            let marked = format!("\u{feff}{text}");
            let mut bytes = match rng.random_range(0..5) {
                0 => utf16(&marked, u16::to_le_bytes),
                1 => utf16(&marked, u16::to_be_bytes),
                2 => marked.into_bytes(),
                _ => text.clone().into_bytes(),
            };
            if rng.random_bool(0.2) {
                bytes = gzip(&bytes);
            }
            let found = read(name, bytes, &typed(&types.join(",")));
            let found = found.map(|found| (found.documents, found.rejected));
            assert_eq!(
                found,
                Ok((expected.clone(), Vec::new())),
                "seed {seed}, {name}: {text:?}"
            );
        }
    }
}
