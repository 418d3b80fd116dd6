//! Splits decoded text into records, each with its position.

use std::io::{self, BufRead};

use crate::Error;
use crate::table::cells::Dialect;

/// The longest record, in bytes. No document can be larger.
pub(crate) const LONGEST: usize = 64 << 20;

/// Where a record ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing {
    /// At this byte.
    Lines(u8),
    /// At a line end outside quotes.
    Table(Dialect),
    /// At the end of an element of a JSON array.
    Array,
    /// At the end of a JSON value.
    Values,
}

/// A record as it appears in the decompressed and decoded file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Record {
    /// The offset of its first byte.
    pub offset: u64,
    /// The offset after it and its line end.
    pub end: u64,
    /// The line on which it starts, from 1.
    pub line: u64,
    /// Its bytes without the line end.
    pub bytes: Vec<u8>,
    /// Whether `bytes` holds only the start of an overlong record.
    pub(crate) is_truncated: bool,
    /// Whether it is a row of a table, and only blank rows follow.
    pub(crate) is_last: bool,
}

/// The position in a CSV record.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InRow {
    CellStart,
    Unquoted,
    Quoted,
    /// After a quote inside quotes, which either closes them or is the first of a pair.
    Quote,
}

/// The position in a JSON array, between elements.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InArray {
    Outside,
    BeforeElement,
    AfterElement,
}

pub(crate) struct Records<R> {
    input: R,
    framing: Framing,
    offset: u64,
    line: u64,
    in_array: InArray,
    /// The first line on which a CR outside quotes was kept in a cell.
    pub(crate) stray_cr_line: Option<u64>,
    /// The current record. Its buffer is reused.
    pub(crate) record: Record,
}

impl<R: BufRead> Records<R> {
    pub(crate) fn new(input: R, framing: Framing, offset: u64, line: u64) -> Self {
        Self {
            input,
            framing,
            offset,
            line,
            in_array: InArray::Outside,
            stray_cr_line: None,
            record: Record::default(),
        }
    }

    /// Reads the next record; `false` at the end of the file.
    pub(crate) fn advance(&mut self) -> Result<bool, Error> {
        if matches!(self.framing, Framing::Array | Framing::Values) {
            self.skip_to_value()?;
        }
        if self.peek()?.is_none() {
            return Ok(false);
        }
        self.record.bytes.clear();
        (self.record.offset, self.record.line) = (self.offset, self.line);
        self.record.is_truncated = false;
        match self.framing {
            Framing::Lines(end) => self.read_line(end)?,
            Framing::Table(dialect) => self.read_row(dialect)?,
            Framing::Array | Framing::Values => self.read_value()?,
        }
        self.record.end = self.offset;
        Ok(true)
    }

    fn peek(&mut self) -> io::Result<Option<u8>> {
        Ok(self.input.fill_buf()?.first().copied())
    }

    /// Consumes the next byte if it is `byte`.
    fn skip(&mut self, byte: u8) -> io::Result<bool> {
        let is_next = self.peek()? == Some(byte);
        if is_next {
            self.input.consume(1);
            self.offset += 1;
        }
        Ok(is_next)
    }

    /// Appends input to the record until `find_end` returns a position in the buffer it is given, or the input ends.
    fn take_until(&mut self, mut find_end: impl FnMut(&[u8]) -> Option<usize>) -> io::Result<()> {
        loop {
            let buffer = self.input.fill_buf()?;
            let end = find_end(buffer);
            let length = end.unwrap_or(buffer.len());
            let kept = length.min(LONGEST - self.record.bytes.len());
            self.record.is_truncated |= kept < length;
            self.record.bytes.extend_from_slice(&buffer[..kept]);
            self.input.consume(length);
            self.offset += length as u64;
            if end.is_some() || length == 0 {
                return Ok(());
            }
        }
    }

    fn read_line(&mut self, end: u8) -> io::Result<()> {
        self.take_until(|buffer| memchr::memchr(end, buffer))?;
        self.line += u64::from(self.skip(end)?);
        self.record.bytes.pop_if(|byte| *byte == b'\r');
        Ok(())
    }

    fn read_row(&mut self, dialect: Dialect) -> Result<(), Error> {
        let (mut state, mut previous) = (InRow::CellStart, 0);
        let (mut line, mut quote_line) = (self.line, self.line);
        let (mut is_runaway, mut kept_returns) = (false, 0);
        self.take_until(|buffer| {
            buffer.iter().position(|&byte| {
                state = match (state, byte) {
                    (InRow::Quoted, b'"') => InRow::Quote,
                    (InRow::Quoted, _) => {
                        line += u64::from(byte == b'\r' || (byte == b'\n' && previous != b'\r'));
                        InRow::Quoted
                    }
                    (_, b'\r') if !dialect.cr_ends_rows => {
                        kept_returns += 1;
                        InRow::Unquoted
                    }
                    (_, b'\n' | b'\r') => return true,
                    _ if byte == dialect.delimiter => InRow::CellStart,
                    (InRow::Quote, b'"') => InRow::Quoted,
                    // The "closing" quote of a multi-line cell is probably the opening quote of a later record.
                    (InRow::Quote, _) if line > quote_line && byte != b' ' => {
                        is_runaway = true;
                        return true;
                    }
                    (InRow::CellStart, b'"') if dialect.quotes => {
                        quote_line = line;
                        InRow::Quoted
                    }
                    (InRow::CellStart, b' ') if dialect.trim => InRow::CellStart,
                    _ => InRow::Unquoted,
                };
                previous = byte;
                false
            })
        })?;
        if is_runaway || state == InRow::Quoted {
            let problem = if is_runaway {
                format!("is not closed before the stray quote on line {line}")
            } else {
                "is never closed".to_owned()
            };
            return Err(Error::Content(format!(
                "the quote that opens on line {quote_line} {problem}; close it, double any quotes inside the cell, or \
                 pass --no-quotes"
            )));
        }
        if kept_returns > 0 {
            let bytes = &mut self.record.bytes;
            if kept_returns > bytes.iter().rev().take_while(|byte| **byte == b'\r').count() {
                self.stray_cr_line.get_or_insert(self.record.line);
            }
            bytes.pop_if(|byte| *byte == b'\r');
        }
        let mut returns = 0;
        while self.skip(b'\r')? {
            returns += 1;
        }
        if self.skip(b'\n')? {
            // CR CR LF is one line end. The surplus CR stays in the record, because generated ids depend on its bytes.
            let surplus = std::iter::repeat_n(b'\r', returns.min(LONGEST)).skip(1);
            self.record.bytes.extend(surplus);
            returns = 1;
        }
        self.line = line + returns as u64;
        let is_blank = |byte: &u8| byte.is_ascii_whitespace() || *byte == dialect.delimiter;
        self.record.is_last = self.input.fill_buf()?.iter().all(is_blank);
        Ok(())
    }

    /// Skips whitespace, and the brackets and commas of an array.
    fn skip_to_value(&mut self) -> Result<(), Error> {
        use InArray::{AfterElement, BeforeElement, Outside};
        while let Some(byte) = self.peek()? {
            self.in_array = match (self.in_array, byte) {
                (state, b' ' | b'\t' | b'\r' | b'\n') => state,
                _ if self.framing == Framing::Values => return Ok(()),
                (Outside, b'[') | (AfterElement, b',') => BeforeElement,
                (BeforeElement | AfterElement, b']') => Outside,
                (BeforeElement, _) if byte != b',' => {
                    self.in_array = AfterElement;
                    return Ok(());
                }
                _ => {
                    return Err(Error::Content(format!(
                        "line {} has an unexpected '{}' between or after the elements of the JSON array; correct the \
                         file, or pass --format jsonl if it has one document per line",
                        self.line,
                        byte.escape_ascii()
                    )));
                }
            };
            self.skip(byte)?;
            self.line += u64::from(byte == b'\n');
        }
        match self.in_array {
            Outside => Ok(()),
            _ => Err(Error::Content(format!(
                "the file ends on line {} before the JSON array is closed; check that it is complete",
                self.line
            ))),
        }
    }

    /// Finds the end of a JSON value by its brackets and quotes. The value is validated later.
    fn read_value(&mut self) -> Result<(), Error> {
        let (mut depth, mut lines) = (0usize, 0);
        let (mut in_string, mut is_escaped, mut is_closed) = (false, false, false);
        self.take_until(|buffer| {
            buffer.iter().position(|&byte| {
                match byte {
                    _ if is_closed => return true,
                    b'\n' if in_string => return true,
                    _ if is_escaped => is_escaped = false,
                    b'\\' if in_string => is_escaped = true,
                    b'"' => in_string = !in_string,
                    _ if in_string => {}
                    b'{' | b'[' => depth += 1,
                    b'}' | b']' | b',' | b' ' | b'\t' | b'\r' | b'\n' if depth == 0 => return true,
                    b'}' | b']' => {
                        depth -= 1;
                        is_closed = depth == 0;
                    }
                    b'\n' => lines += 1,
                    _ => {}
                }
                false
            })
        })?;
        if in_string || depth > 0 || self.record.bytes.is_empty() {
            return Err(Error::Content(format!(
                "the JSON value that starts on line {} has an unbalanced quote or bracket, or a stray comma; check \
                 that the file is complete and valid",
                self.line
            )));
        }
        self.line += lines;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CSV: Framing = Framing::Table(Dialect {
        delimiter: b',',
        quotes: true,
        trim: false,
        cr_ends_rows: true,
    });

    /// Describes each record as `offset..end@line text`. The tiny buffer makes records cross its boundaries.
    fn read(text: &str, framing: Framing) -> Result<Vec<String>, String> {
        let mut records = Records::new(io::BufReader::with_capacity(3, text.as_bytes()), framing, 0, 1);
        let mut found = Vec::new();
        while records.advance().map_err(|error| error.to_string())? {
            let Record {
                offset, end, line, ..
            } = records.record;
            let text = str::from_utf8(&records.record.bytes).unwrap();
            found.push(format!("{offset}..{end}@{line} {text}"));
        }
        Ok(found)
    }

    #[test]
    fn lines_exclude_their_line_end() {
        let found = read("ab\r\n\n\"c\nlast", Framing::Lines(b'\n')).unwrap();
        assert_eq!(found, ["0..4@1 ab", "4..5@2 ", "5..8@3 \"c", "8..12@4 last"]);
    }

    #[test]
    fn rows_end_at_any_line_end_outside_quotes() {
        let found = read("a,\"b\n\"\"c\"\n5\" pipe\rx\r\ny\r\r\nend", CSV).unwrap();
        let expected = [
            "0..10@1 a,\"b\n\"\"c\"",
            "10..18@3 5\" pipe",
            "18..21@4 x",
            "21..25@5 y\r",
            "25..28@6 end",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn unclosed_quote_is_an_error_even_if_a_later_quote_pairs_with_it() {
        for text in ["h\n\"open\nmore\n", "h\n\"open\n\"next\"\n"] {
            let error = read(text, CSV).unwrap_err();
            assert!(error.contains("quote that opens on line 2"), "{error}");
        }
    }

    #[test]
    fn arrays_are_split_at_top_level_commas() {
        let found = read("[{\"a\":\"],\\\"\"},\n [1,\n2], 7,]\n[\"x\"]", Framing::Array).unwrap();
        let expected = [
            "1..13@1 {\"a\":\"],\\\"\"}",
            "16..22@2 [1,\n2]",
            "24..25@3 7",
            "29..32@4 \"x\"",
        ];
        assert_eq!(found, expected);
        for text in [
            "[{}",
            "[{},",
            "[{} {}]",
            "[{\"a\":1]",
            "[1,,2]",
            "[1] x",
            "[\"a\n\"]",
            "[}]",
        ] {
            assert!(read(text, Framing::Array).is_err(), "{text}");
        }
    }
}
