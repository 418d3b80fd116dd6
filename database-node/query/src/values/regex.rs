//! Regular expressions with bounded memory, whose searches report their work to the [`meter`].
//!
//! The Unicode class `\w` has about 800 ranges, and an automaton repeats them for each count of `\w{3,30}`. But a pattern
//! cannot tell apart the characters that are in the same of its classes. So an [`Alphabet`] maps each character of the text to
//! one representative, and the classes keep only those.

use std::borrow::Cow;
use std::collections::BTreeMap;

use pliantdb_core::shorten;
use regex_automata::hybrid::dfa::DFA;
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_automata::{Input, MatchKind, meta};
use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind, Repetition};

use crate::limits::{MAX_PATTERN_BYTES, MAX_PATTERN_CLASSES};
use crate::meter::{self, Stopped};

/// A class with more ranges is worth reducing.
const SMALL_CLASS_RANGES: usize = 16;
/// Bounds the time that an alphabet takes to build.
const MAX_ALPHABET_CLASSES: usize = 256;
/// A search takes at most its text's length times the automaton's states. Up to this product, it runs without a checkpoint.
const SHORT_SEARCH: usize = 1 << 18;
const CACHE_BYTES: usize = 256 << 10;
const CHUNK_BYTES: usize = 4 << 10;
const SEARCHED_BYTES_PER_STEP: usize = 4;

#[derive(Debug)]
pub(crate) struct Regex {
    source: String,
    alphabet: Option<Alphabet>,
    fast: meta::Regex,
    /// `None` for a long list of literals, which `fast` searches in linear time.
    incremental: Option<DFA>,
}

fn too_large(source: &str) -> String {
    format!(
        "the pattern {:?} is too large: it needs more than {MAX_PATTERN_BYTES} bytes, or has more than {MAX_PATTERN_CLASSES} classes; lower its repetition counts, and limit the length with maxLength or size()",
        shorten(source)
    )
}

fn parse(source: &str) -> Result<Hir, String> {
    // The parser expands each class before any limit applies.
    let is_class = |pair: &&[u8]| matches!(pair, [b'\\', b'w' | b'W' | b'p' | b'P' | b'd' | b'D']);
    if source.as_bytes().windows(2).filter(is_class).count() > MAX_PATTERN_CLASSES {
        return Err(too_large(source));
    }
    regex_syntax::parse(source).map_err(|error| {
        let error = error.to_string();
        format!(
            "{source:?} is not a valid regular expression ({})",
            error.lines().next_back().unwrap_or_default()
        )
    })
}

fn build(hir: &Hir) -> Option<meta::Regex> {
    let config = meta::Config::new()
        .nfa_size_limit(Some(MAX_PATTERN_BYTES))
        .which_captures(WhichCaptures::Implicit)
        .hybrid_cache_capacity(CACHE_BYTES);
    meta::Builder::new().configure(config).build_from_hir(hir).ok()
}

fn build_incremental(hir: &Hir) -> Option<DFA> {
    let config = thompson::Config::new()
        .nfa_size_limit(Some(MAX_PATTERN_BYTES))
        .which_captures(WhichCaptures::None);
    let nfa = thompson::Compiler::new()
        .configure(config)
        .build_from_hir(hir)
        .ok()?;
    let config = DFA::config()
        .match_kind(MatchKind::All)
        .unicode_word_boundary(true)
        .skip_cache_capacity_check(true);
    DFA::builder().configure(config).build_from_nfa(nfa).ok()
}

impl Regex {
    pub(crate) fn new(source: &str) -> Result<Self, String> {
        let hir = parse(source)?;
        let compile = |hir: &Hir, alphabet| {
            Some(Self {
                source: source.to_owned(),
                fast: build(hir)?,
                incremental: build_incremental(hir),
                alphabet,
            })
        };
        Alphabet::of(&hir)
            .and_then(|alphabet| compile(&alphabet.reduce(&hir), Some(alphabet)))
            .or_else(|| compile(&hir, None))
            .ok_or_else(|| too_large(source))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.source
    }

    pub(crate) fn memory_usage(&self) -> usize {
        let incremental = self.incremental.as_ref();
        self.fast.memory_usage() + incremental.map_or(0, |dfa| dfa.get_nfa().memory_usage())
    }

    /// Whether nodes before apply version 12 refuse it. They compile the classes as they are written.
    pub(crate) fn needs_alphabet(&self) -> bool {
        let config = meta::Config::new().nfa_size_limit(Some(MAX_PATTERN_BYTES));
        meta::Builder::new()
            .configure(config)
            .build(&self.source)
            .is_err()
    }

    pub(crate) fn is_match(&self, text: &str) -> Result<bool, Stopped> {
        let text = match &self.alphabet {
            Some(alphabet) if !text.is_ascii() => {
                meter::spend(text.len(), 0)?;
                Cow::Owned(text.chars().map(|character| alphabet.map(character)).collect())
            }
            _ => Cow::Borrowed(text),
        };
        let dfa = self.incremental.as_ref();
        let worst_case = dfa.map_or(0, |dfa| text.len().saturating_mul(dfa.get_nfa().states().len()));
        match dfa.filter(|_| worst_case > SHORT_SEARCH) {
            Some(dfa) => match search(dfa, &text)? {
                Some(is_match) => return Ok(is_match),
                None => meter::spend(worst_case, 0)?,
            },
            // Few searches come near their worst case.
            None => meter::spend(text.len() / SEARCHED_BYTES_PER_STEP + worst_case / 64, 0)?,
        }
        Ok(self.fast.is_match(&*text))
    }
}

/// Returns `None` if a Unicode word boundary meets a character that is not ASCII. The cache starts empty, so that the steps
/// depend only on the pattern and the text.
fn search(dfa: &DFA, text: &str) -> Result<Option<bool>, Stopped> {
    let mut cache = dfa.create_cache();
    let Ok(mut state) = dfa.start_state_forward(&mut cache, &Input::new(text)) else {
        return Ok(None);
    };
    for (position, byte) in text.bytes().enumerate() {
        if position % CHUNK_BYTES == 0 {
            meter::spend(CHUNK_BYTES / SEARCHED_BYTES_PER_STEP, 0)?;
        }
        let known = (!state.is_tagged()).then(|| dfa.next_state_untagged(&cache, state, byte));
        state = match known.filter(|next| !next.is_unknown()) {
            Some(next) => next,
            None => {
                meter::spend(dfa.get_nfa().states().len(), 0)?;
                let Ok(next) = dfa.next_state(&mut cache, state, byte) else {
                    return Ok(None);
                };
                next
            }
        };
        // The automaton reports a match one byte late. An empty one can lie within a character.
        if state.is_dead() || state.is_quit() || (state.is_match() && text.is_char_boundary(position)) {
            return Ok((!state.is_quit()).then_some(state.is_match()));
        }
    }
    Ok(dfa
        .next_eoi_state(&mut cache, state)
        .ok()
        .map(|last| last.is_match()))
}

/// The start of each range of characters beyond ASCII, and its representative.
#[derive(Debug)]
struct Alphabet(Vec<(char, char)>);

fn contains(class: &ClassUnicode, character: char) -> bool {
    let position = class.ranges().partition_point(|range| range.end() < character);
    class
        .ranges()
        .get(position)
        .is_some_and(|range| range.start() <= character)
}

fn single(character: char) -> ClassUnicodeRange {
    ClassUnicodeRange::new(character, character)
}

/// The distinct sets of characters that a pattern tests for. `None` if they are too many.
fn classes(hir: &Hir) -> Option<Vec<ClassUnicode>> {
    let word = hir
        .properties()
        .look_set()
        .contains_word_unicode()
        .then(|| regex_syntax::parse(r"\w").ok())
        .flatten();
    let (mut classes, mut pending) = (Vec::new(), Vec::from_iter(word.iter().chain([hir])));
    while let Some(hir) = pending.pop() {
        let found = match hir.kind() {
            HirKind::Class(Class::Unicode(class)) => vec![class.clone()],
            HirKind::Literal(literal) => {
                let characters = str::from_utf8(&literal.0).ok()?.chars();
                Vec::from_iter(characters.map(|character| ClassUnicode::new([single(character)])))
            }
            _ => Vec::new(),
        };
        for class in found {
            if !class.is_ascii() && !classes.contains(&class) {
                classes.push(class);
            }
            if classes.len() > MAX_ALPHABET_CLASSES {
                return None;
            }
        }
        pending.extend(hir.kind().subs());
    }
    Some(classes)
}

impl Alphabet {
    /// `None` if the pattern needs none.
    fn of(hir: &Hir) -> Option<Self> {
        let classes = classes(hir)?;
        classes
            .iter()
            .find(|class| class.ranges().len() > SMALL_CLASS_RANGES)?;
        let ranges = classes.iter().flat_map(ClassUnicode::ranges);
        let bounds = ranges.flat_map(|range| [Some(range.start()), (range.end()..=char::MAX).nth(1)]);
        let mut starts: Vec<_> = bounds.flatten().filter(|start| !start.is_ascii()).collect();
        starts.push('\u{80}');
        starts.sort_unstable();
        starts.dedup();
        let mut representatives = BTreeMap::new();
        let with_representative = |start| {
            let memberships: Vec<_> = classes.iter().map(|class| contains(class, start)).collect();
            (start, *representatives.entry(memberships).or_insert(start))
        };
        Some(Self(starts.into_iter().map(with_representative).collect()))
    }

    fn map(&self, character: char) -> char {
        let after = self.0.partition_point(|(start, _)| *start <= character);
        let range = after.checked_sub(1).and_then(|position| self.0.get(position));
        range.map_or(character, |(_, representative)| *representative)
    }

    /// A pattern that matches a mapped text exactly if `hir` matches the original.
    fn reduce(&self, hir: &Hir) -> Hir {
        let all = |parts: &[Hir]| parts.iter().map(|part| self.reduce(part)).collect();
        match hir.kind() {
            HirKind::Class(Class::Unicode(class)) if class.ranges().len() > SMALL_CLASS_RANGES => {
                let representatives = self
                    .0
                    .iter()
                    .filter(|(start, representative)| start == representative);
                let ascii = ClassUnicodeRange::new('\0', '\x7f');
                let mut reduced =
                    ClassUnicode::new(representatives.map(|(start, _)| single(*start)).chain([ascii]));
                reduced.intersect(class);
                Hir::class(Class::Unicode(reduced))
            }
            HirKind::Repetition(repetition) => Hir::repetition(Repetition {
                sub: Box::new(self.reduce(&repetition.sub)),
                ..*repetition
            }),
            HirKind::Capture(capture) => self.reduce(&capture.sub),
            HirKind::Concat(parts) => Hir::concat(all(parts)),
            HirKind::Alternation(parts) => Hir::alternation(all(parts)),
            HirKind::Empty | HirKind::Literal(_) | HirKind::Class(_) | HirKind::Look(_) => hir.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn counted_unicode_classes_need_little_memory() {
        for source in [
            r"^\w{3,30}$",
            r"^[\w.-]{1,255}@\w{1,63}$",
            r"^\p{Lu}[\p{L} ]{1,200}$",
        ] {
            let regex = Regex::new(source).unwrap();
            assert!(regex.needs_alphabet(), "{source}");
            assert!(
                regex.memory_usage() < 256 << 10,
                "{source}: {}",
                regex.memory_usage()
            );
        }
        let name = Regex::new(r"^\w{3,30}$").unwrap();
        for (text, expected) in [
            ("ada_1", true),
            ("Zoë", true),
            ("山田太郎", true),
            ("a€b", false),
            ("éé", false),
        ] {
            assert_eq!(name.is_match(text).unwrap(), expected, "{text}");
        }
        assert!(!name.is_match(&"é".repeat(31)).unwrap());
        assert!(!Regex::new(r"^\w+$").unwrap().needs_alphabet());
    }

    #[test]
    fn oversized_pattern_is_reported_as_too_large() {
        for source in [r"(\w{1000}){1000}".to_owned(), r"\w".repeat(100_000)] {
            assert!(Regex::new(&source).unwrap_err().contains("is too large"));
        }
        assert!(
            Regex::new("(")
                .unwrap_err()
                .contains("not a valid regular expression")
        );
    }

    #[test]
    fn both_searches_agree_with_the_unreduced_pattern() {
        let atoms = [
            r"\w",
            r"\W",
            r"\d",
            r"\pL",
            r"\p{Lu}",
            r"[^\p{Greek}]",
            "é",
            "(?i:ß)",
            "(?i:k)",
            ".",
            "[а-я]",
            "a",
            r"\b",
            r"\B",
            r"(?-u:\B)",
            "^",
            "$",
            r"(\s|€)",
        ];
        let characters: Vec<_> = "aK1_ \néÉßẞ\u{212a}яЯλ٣€山\u{80}\u{d7ff}\u{e000}\u{10ffff}"
            .chars()
            .collect();
        let mut rng = StdRng::seed_from_u64(11);
        for _ in 0..150 {
            let mut source = String::new();
            for _ in 0..rng.random_range(1..4) {
                let count = ["", "", "?", "+", "{2}"].choose(&mut rng).unwrap();
                source += &format!("(?:{}){count}", atoms.choose(&mut rng).unwrap());
            }
            let (regex, reference) = (Regex::new(&source).unwrap(), meta::Regex::new(&source).unwrap());
            for _ in 0..40 {
                let length = rng.random_range(0..5);
                let text: String = (0..length)
                    .map(|_| characters.choose(&mut rng).unwrap())
                    .collect();
                let expected = reference.is_match(&text);
                assert_eq!(regex.is_match(&text).unwrap(), expected, "{source} on {text:?}");
                let map = |character| {
                    regex
                        .alphabet
                        .as_ref()
                        .map_or(character, |alphabet| alphabet.map(character))
                };
                let mapped: String = text.chars().map(map).collect();
                let found = search(regex.incremental.as_ref().unwrap(), &mapped).unwrap();
                assert_eq!(found.unwrap_or(expected), expected, "{source} on {text:?}");
            }
        }
    }
}
