//! Turns the bytes of a file into UTF-8: gzip, byte order marks and other encodings.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use flate2::read::MultiGzDecoder;

use crate::Error;

/// The number of bytes at the start of a file that detection looks at.
const SAMPLE: usize = 256 << 10;

/// The fix for bytes that cannot be decoded.
pub(crate) const ENCODING_HINT: &str = "name the file's encoding with --encoding, such as windows-1252";

/// Signatures of files that are not text, and what to do about them.
const BINARY: &[(&[u8], &str)] = &[
    (
        b"PK\x03\x04",
        "a ZIP archive or a workbook; unpack it, or save the sheet as CSV",
    ),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook; save the sheet as CSV"),
    (
        b"\x28\xb5\x2f\xfd",
        "compressed with zstd; decompress it and pipe it to --from -",
    ),
    (
        b"\xfd7zXZ\0",
        "compressed with xz; decompress it and pipe it to --from -",
    ),
    (
        b"BZh91AY",
        "compressed with bzip2; decompress it and pipe it to --from -",
    ),
    (b"PAR1\x15", "a Parquet file; convert it to CSV or JSON"),
    (b"\xff\xfe\0\0", "UTF-32; convert it to UTF-8"),
    (b"\0\0\xfe\xff", "UTF-32; convert it to UTF-8"),
];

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
    pub(crate) fn open(
        input: Input,
        declared: Option<&'static Encoding>,
        warnings: &mut Vec<String>,
    ) -> Result<Self, Error> {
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
        if let Some((_, what)) = BINARY.iter().find(|(magic, _)| text.sample.starts_with(magic)) {
            return Err(Error::Content(format!("the file is {what}")));
        }
        if text.sample.get(257..262) == Some(b"ustar") && text.sample.contains(&0) {
            return Err(Error::Content("the file is a tar archive; unpack it".to_owned()));
        }
        let mark = Encoding::for_bom(&text.sample);
        let encoding = choose(&text.sample, declared, warnings);
        text.encoding = encoding;
        if encoding != UTF_8 {
            text.filter(|input| Box::new(Transcoder::new(input, encoding)))?;
        } else if let Some((_, length)) = mark.filter(|(marked, _)| *marked == UTF_8) {
            text.discard(length)?;
        }
        if declared.is_none() && mark.is_none() && encoding == UTF_8 {
            check_utf8(text.whole_lines())?;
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

fn choose(
    sample: &[u8],
    declared: Option<&'static Encoding>,
    warnings: &mut Vec<String>,
) -> &'static Encoding {
    let is_utf16 = |encoding| encoding == UTF_16LE || encoding == UTF_16BE;
    let evident = match (Encoding::for_bom(sample), sample) {
        (Some((marked, _)), _) => Some(marked),
        (None, [1..=255, 0, 1..=255, 0, ..]) => Some(UTF_16LE),
        (None, [0, 1..=255, 0, 1..=255, ..]) => Some(UTF_16BE),
        _ => {
            let (valid, invalid) = count_non_ascii(sample);
            (valid > 0 && invalid == 0).then_some(UTF_8)
        }
    };
    match (declared, evident) {
        // The label "utf-16" means little-endian, but users mean either byte order.
        (Some(declared), Some(evident)) if is_utf16(declared) && is_utf16(evident) => evident,
        (Some(declared), Some(evident)) if declared != evident => {
            warnings.push(format!(
                "the file looks like {}, but is read as {} because of --encoding",
                evident.name(),
                declared.name()
            ));
            declared
        }
        _ => declared.or(evident).unwrap_or(UTF_8),
    }
}

/// Counts the valid non-ASCII characters and the invalid sequences, ignoring a character that is cut off at the end.
fn count_non_ascii(bytes: &[u8]) -> (usize, usize) {
    let whole = match str::from_utf8(bytes) {
        Ok(text) if text.is_ascii() => return (0, 0),
        Err(error) if error.error_len().is_none() => &bytes[..error.valid_up_to()],
        _ => bytes,
    };
    whole.utf8_chunks().fold((0, 0), |(valid, invalid), chunk| {
        (
            valid + chunk.valid().chars().filter(|c| !c.is_ascii()).count(),
            invalid + usize::from(!chunk.invalid().is_empty()),
        )
    })
}

/// Refuses a file in another encoding. A few damaged bytes in a UTF-8 file only reject their records.
fn check_utf8(sample: &[u8]) -> Result<(), Error> {
    let (valid, invalid) = count_non_ascii(sample);
    match str::from_utf8(sample) {
        Err(error) if invalid > valid => {
            let (before, after) = sample.split_at(error.valid_up_to());
            let count = |end| memchr::memchr_iter(end, before).count();
            Err(Error::Content(format!(
                "line {} has the byte {:#04x}, which is not UTF-8; {ENCODING_HINT}, or pass --encoding utf-8 to reject \
                 only such records",
                count(b'\n').max(count(b'\r')) + 1,
                after[0]
            )))
        }
        _ => Ok(()),
    }
}

/// Converts to UTF-8. Malformed input becomes the invalid byte 0xff, so that its record is rejected: a replacement
/// character would be imported unnoticed.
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
