//! Turns the bytes of a file into UTF-8. A byte order mark names the encoding. Without one, it is UTF-8 or `--encoding`.
//!
//! The encoding is never guessed. A file whose start does not fit it is refused.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use flate2::read::MultiGzDecoder;

use crate::Error;

/// The number of bytes at the start of a file that are checked, and from which its format is detected.
const SAMPLE: usize = 256 << 10;

/// The fix for bytes that cannot be decoded.
pub(crate) const ENCODING_HINT: &str = "name the file's encoding with --encoding, such as windows-1252";

/// The fix for files that are not text.
const BINARY_HINT: &str = "unpack an archive first, and save a workbook as CSV";

pub(crate) type Input = Box<dyn Read + Send>;

/// Decoded text, of which a sample has been read ahead.
pub(crate) struct Text {
    pub(crate) sample: Vec<u8>,
    rest: Input,
    /// The offset of the sample. It counts a UTF-8 byte order mark, because generated ids depend on offsets.
    pub(crate) offset: u64,
    /// The line on which the sample starts, from 1.
    pub(crate) line: u64,
    pub(crate) encoding: &'static Encoding,
    pub(crate) is_gzip: bool,
}

impl Text {
    pub(crate) fn open(input: Input, declared: Option<&'static Encoding>) -> Result<Self, Error> {
        let mut text = Self {
            sample: Vec::new(),
            rest: input,
            offset: 0,
            line: 1,
            encoding: UTF_8,
            is_gzip: false,
        };
        text.fill()?;
        if text.sample.starts_with(b"\x1f\x8b") {
            text.is_gzip = true;
            text.filter(|input| Box::new(MultiGzDecoder::new(input)))?;
        }
        let mark = Encoding::for_bom(&text.sample);
        let (encoding, mark_length) = mark.unwrap_or((declared.unwrap_or(UTF_8), 0));
        text.encoding = encoding;
        if encoding == UTF_8 {
            text.discard(mark_length)?;
        } else {
            text.filter(|input| Box::new(Transcoder::new(input, encoding)))?;
        }
        if declared != Some(UTF_8) {
            check_nul(&text.sample)?;
        }
        if mark.is_none() && declared.is_none() {
            check_utf8(&text.sample)?;
        }
        Ok(text)
    }

    /// Whether the sample is all that is left of the file.
    pub(crate) fn is_complete(&self) -> bool {
        self.sample.len() < SAMPLE
    }

    /// The sample without a final line that may be cut short.
    pub(crate) fn whole_lines(&self) -> &[u8] {
        match memchr::memrchr2(b'\n', b'\r', &self.sample) {
            Some(end) if !self.is_complete() => &self.sample[..=end],
            _ => &self.sample,
        }
    }

    pub(crate) fn skip_lines(&mut self, count: u64) -> io::Result<()> {
        let last = self.line.saturating_add(count);
        while self.line < last && !self.sample.is_empty() {
            let Some(end) = memchr::memchr2(b'\n', b'\r', &self.sample) else {
                self.discard(self.sample.len())?;
                continue;
            };
            self.discard(end)?;
            self.discard(1 + usize::from(self.sample.starts_with(b"\r\n")))?;
            self.line += 1;
        }
        Ok(())
    }

    /// The sample, followed by the rest.
    pub(crate) fn into_input(self) -> Input {
        Box::new(Cursor::new(self.sample).chain(self.rest))
    }

    fn fill(&mut self) -> io::Result<()> {
        let missing = SAMPLE - self.sample.len();
        self.rest
            .by_ref()
            .take(missing as u64)
            .read_to_end(&mut self.sample)?;
        if self.is_complete() {
            // A terminal would wait for more input after reporting its end once.
            self.rest = Box::new(io::empty());
        }
        Ok(())
    }

    fn discard(&mut self, length: usize) -> io::Result<()> {
        self.sample.drain(..length);
        self.offset += length as u64;
        self.fill()
    }

    fn filter(&mut self, wrap: impl FnOnce(Input) -> Input) -> io::Result<()> {
        let rest = std::mem::replace(&mut self.rest, Box::new(io::empty()));
        self.rest = wrap(Box::new(
            Cursor::new(std::mem::take(&mut self.sample)).chain(rest),
        ));
        self.fill()
    }
}

/// The number of the line that has the byte at `offset`, from 1.
fn line_at(sample: &[u8], offset: usize) -> usize {
    let count = |end| memchr::memchr_iter(end, &sample[..offset]).count();
    count(b'\n').max(count(b'\r')) + 1
}

/// Refuses UTF-16 or UTF-32 that was decoded as a narrower encoding, in which it is often valid. Each of its line ends
/// then touches a NUL. A NUL elsewhere after the first line is data.
fn check_nul(sample: &[u8]) -> Result<(), Error> {
    let is_line_end = |at: usize| matches!(sample.get(at), Some(b'\n' | b'\r'));
    let first_end = memchr::memchr2(b'\n', b'\r', sample).unwrap_or(sample.len());
    let mut nuls = memchr::memchr_iter(0, sample);
    match nuls.find(|&at| at < first_end || is_line_end(at - 1) || is_line_end(at + 1)) {
        Some(at) => Err(Error::Content(format!(
            "line {} has a NUL character; for UTF-16 without a byte order mark, pass --encoding utf-16le or --encoding \
             utf-16be; convert UTF-32 to UTF-8, {BINARY_HINT}; --encoding utf-8 keeps the character",
            line_at(sample, at)
        ))),
        None => Ok(()),
    }
}

/// Refuses a sample that is not UTF-8. It may end within a character.
fn check_utf8(sample: &[u8]) -> Result<(), Error> {
    match str::from_utf8(sample) {
        Err(error) if error.error_len().is_some() => Err(Error::Content(format!(
            "line {} has the byte {:#04x}, which is not UTF-8; {ENCODING_HINT}, or pass --encoding utf-8 to reject \
             only such records; {BINARY_HINT}",
            line_at(sample, error.valid_up_to()),
            sample[error.valid_up_to()]
        ))),
        _ => Ok(()),
    }
}

/// Converts to UTF-8. Malformed input becomes the invalid byte 0xff, so that its record is rejected. `encoding_rs_io`
/// would write a replacement character, which would be imported unnoticed.
struct Transcoder {
    input: BufReader<Input>,
    /// `None` after the end of the input.
    decoder: Option<Decoder>,
    output: Cursor<Vec<u8>>,
}

impl Transcoder {
    fn new(input: Input, encoding: &'static Encoding) -> Self {
        Self {
            input: BufReader::with_capacity(32 << 10, input),
            decoder: Some(encoding.new_decoder_with_bom_removal()),
            output: Cursor::default(),
        }
    }
}

impl Read for Transcoder {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.output.fill_buf()?.is_empty()
            && let Some(decoder) = &mut self.decoder
        {
            let input = self.input.fill_buf()?;
            let is_last = input.is_empty();
            let output = self.output.get_mut();
            output.resize(16 << 10, 0);
            let (result, read, written) = decoder.decode_to_utf8_without_replacement(input, output, is_last);
            output.truncate(written);
            match result {
                DecoderResult::Malformed(..) => output.push(0xff),
                DecoderResult::InputEmpty if is_last => self.decoder = None,
                DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
            }
            self.output.set_position(0);
            self.input.consume(read);
        }
        self.output.read(buffer)
    }
}
