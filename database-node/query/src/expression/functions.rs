//! The string and list functions, and the bounds on their cost.

use std::collections::HashSet;

use cel::common::ast::CallExpr;
use cel::common::types::{CelBool, CelList, CelString, LIST_TYPE};
use cel::common::value::{CowVal, Val};
use cel::{DeclarationError, Env, ExecutionError, IdedExpr, extensions};

use super::cost::{NODE_STEPS, VALUE_BYTES};
use super::pattern::matches;
use super::syntax;
use crate::limits::MAX_RELATED;
use crate::meter;

/// The functions that apply version 9 added.
const EXTENDED: [&str; 16] = [
    "charAt",
    "distinct",
    "flatten",
    "indexOf",
    "join",
    "lastIndexOf",
    "lowerAscii",
    "replace",
    "reverse",
    "slice",
    "sort",
    "split",
    "substring",
    "trim",
    "upperAscii",
    "words",
];
/// Returns its list, unless that is too long for work that may be quadratic.
pub(super) const BOUNDED: &str = "@bounded";

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    extensions::strings(env)?;
    extensions::lists(env)?;
    env.add_overload(BOUNDED, "bounded", vec![LIST_TYPE], bounded)?;
    cel::add_overload!(env, fn words: (CelString) -> Result<CelList>)?;
    cel::add_overload!(env, fn matches: (CelString, CelString) -> Result<CelBool>, name = "@matches", id = "global")?;
    cel::add_member_overload!(env, fn matches: (CelString, CelString) -> Result<CelBool>, name = "@matches", id = "member")
}

pub(crate) fn uses_extended(tree: &IdedExpr) -> bool {
    syntax::calls(tree)
        .iter()
        .any(|call| EXTENDED.contains(&call.func_name.as_str()))
}

pub(super) fn bound(list: &mut IdedExpr) {
    *list = syntax::call(BOUNDED, vec![std::mem::take(list)]);
}

fn bounded<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    args.pop()
        .filter(|list| {
            list.downcast_ref::<CelList>()
                .is_none_or(|list| list.inner().len() <= MAX_RELATED)
        })
        .ok_or_else(|| ExecutionError::function_error("a loop", "the list is too long"))
}

/// The factor by which a call can lengthen a string.
pub(super) fn growth(call: &CallExpr) -> Result<usize, String> {
    let (removed, inserted) = match (call.func_name.as_str(), call.args.as_slice()) {
        ("replace", [from, to, ..]) => (syntax::string(from).map_or(0, str::len), to),
        ("join", [separator]) => (0, separator),
        _ => return Ok(1),
    };
    let inserted = syntax::string(inserted).ok_or_else(|| {
        format!("the string that {}() inserts must be a literal, which bounds the size of the result; otherwise use +", call.func_name)
    })?;
    Ok(match removed {
        0 => inserted.len() + 1,
        _ => inserted.len().div_ceil(removed).max(1),
    })
}

/// Stored indexes depend on the result, so it uses fixed ranges instead of tables that grow with each version of Unicode.
fn words(text: &CelString<'_>) -> Result<CelList<'static>, ExecutionError> {
    meter::spend(text.inner().len(), text.inner().len())?;
    let is_separator = |character: char| match u32::from(character) {
        0..=0x7f => !character.is_ascii_alphanumeric(),
        code => {
            matches!(code, 0x80..=0xbf | 0xd7 | 0xf7 | 0x2000..=0x2bff | 0x3000..=0x3004 | 0x3008..=0x3020 | 0xfe00..=0xfe6f | 0xfeff..=0xff0f | 0xff1a..=0xff20 | 0x1_f000..=0x1_faff)
        }
    };
    let lower = |character: char| match u32::from(character) {
        0x3c2 => 'σ',
        0..=0x52f | 0x1e00..=0x1fff => character.to_lowercase().next().unwrap_or(character),
        _ => character,
    };
    let (text, mut seen) = (
        text.inner().chars().map(lower).collect::<String>(),
        HashSet::new(),
    );
    let mut words = Vec::<Box<dyn Val>>::new();
    for word in text.split(is_separator) {
        if !word.is_empty() && seen.insert(word) {
            meter::spend(NODE_STEPS, VALUE_BYTES + word.len())?;
            words.push(Box::new(CelString::from(word.to_owned())));
        }
    }
    Ok(words.into())
}
