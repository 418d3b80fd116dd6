//! Sizes such as `16Mi`, in the node's settings and on the command line.

/// The suffixes that Kubernetes quantities have for sizes.
const SUFFIXES: [(&str, u64); 8] = [
    ("Ki", 1 << 10),
    ("Mi", 1 << 20),
    ("Gi", 1 << 30),
    ("Ti", 1 << 40),
    ("k", 1_000),
    ("M", 1_000_000),
    ("G", 1_000_000_000),
    ("T", 1_000_000_000_000),
];

/// Parses a size into bytes.
#[must_use]
pub fn parse(value: &str) -> Option<u64> {
    let suffixed = SUFFIXES
        .iter()
        .find_map(|(suffix, factor)| Some((value.strip_suffix(suffix)?, *factor)));
    let (digits, factor) = suffixed.unwrap_or((value, 1));
    let only_digits = digits.bytes().all(|byte| byte.is_ascii_digit());
    digits
        .parse::<u64>()
        .ok()
        .filter(|_| only_digits)
        .and_then(|number| number.checked_mul(factor))
}

/// Explains why [`parse`] rejected `value`.
#[must_use]
pub fn error_message(value: &str) -> String {
    format!(
        "{value:?} is not a size in bytes; use a whole number with an optional suffix Ki, Mi, Gi, Ti, k, M, G or \
         T, such as 16Mi"
    )
}
