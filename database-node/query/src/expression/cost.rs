//! The functions that report an operation's cost to the [`meter`] before it runs. [`super::instrumentation`] inserts them.
//!
//! Most return their first argument. They ignore one of the wrong type, so that the operation reports its own error.

use cel::common::ast::operators;
use cel::common::types::{
    CelBool, CelBytes, CelDouble, CelInt, CelList, CelMap, CelString, DYN_TYPE, LIST_TYPE,
};
use cel::common::value::{CowVal, Val};
use cel::{DeclarationError, Env, ExecutionError};

use super::failure;
use crate::meter::{self, BYTES_PER_STEP, Stopped};
use crate::schema::definition::Field;
use crate::values::json;

/// The memory of a value apart from its contents, with the copies that its conversion makes.
pub(super) const VALUE_BYTES: usize = 64;
/// Evaluating a node of a syntax tree, or converting a value from JSON.
pub(super) const NODE_STEPS: usize = 8;
/// Comparing is faster than copying.
const COMPARED_BYTES_PER_STEP: usize = 128;
const MEMBERS_PER_CHARGE: usize = 256;
/// Beyond this, an estimate could refuse a document that fits, so its values are counted.
const MAX_ESTIMATED_VALUES: usize = 16_384;

pub(super) const SCAN: &str = "@cost:scan";
pub(super) const COPY: &str = "@cost:copy";
pub(super) const SIZE: &str = "@cost:size";
pub(super) const INDEX: &str = "@cost:index";
pub(super) const SORT: &str = "@cost:sort";
pub(super) const RANGE: &str = "@cost:range";
pub(super) const ITERATION: &str = "@cost:iteration";
pub(super) const RETAIN: &str = "@cost:retain";
pub(super) const REPLACE: &str = "@cost:replace";
pub(super) const SPLIT: &str = "@cost:split";
pub(super) const JOIN: &str = "@cost:join";
pub(super) const SEARCH: &str = "@cost:search";
/// These replace an operation whose cost depends on where it finds a match.
pub(super) const EQUALS: &str = "@equals";
pub(super) const IS_MEMBER: &str = "@isMember";
pub(super) const DISTINCT: &str = "@distinct";

/// Whether a function returns its first argument.
pub(super) fn is_transparent(function: &str) -> bool {
    function.starts_with("@cost:")
}

impl From<Stopped> for ExecutionError {
    fn from(_: Stopped) -> Self {
        Self::function_error(failure::LIMIT, "")
    }
}

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    macro_rules! transparent {
        ($name:expr, $arity:expr, $charge:expr) => {{
            fn call<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
                let charge: fn(&CowVal<'_, '_>, &[CowVal<'_, '_>]) -> Result<(), Stopped> = $charge;
                let (first, rest) = args
                    .split_first()
                    .ok_or(ExecutionError::MissingArgumentOrTarget)?;
                charge(first, rest)?;
                Ok(args.swap_remove(0))
            }
            env.add_overload($name, "cost", (0..$arity).map(|_| DYN_TYPE).collect(), call)
        }};
    }
    transparent!(SCAN, 1, |value, _| scan(value.as_ref()))?;
    transparent!(COPY, 1, |value, _| produce(value, weight(value.as_ref())))?;
    transparent!(SIZE, 1, |value, _| meter::spend(
        text(value).len() / BYTES_PER_STEP,
        0
    ))?;
    transparent!(INDEX, 1, |index, _| look_up(index.as_ref()))?;
    transparent!(SORT, 1, |list, _| sort(list))?;
    transparent!(RANGE, 1, |range, _| {
        meter::start_loop();
        scan(range.as_ref())
    })?;
    transparent!(ITERATION, 2, |_, steps| {
        meter::start_iteration();
        meter::spend(count(steps.first()).unwrap_or(0), 0)
    })?;
    transparent!(RETAIN, 1, |member, _| meter::retain(weight(member.as_ref())))?;
    transparent!(REPLACE, 4, replace)?;
    transparent!(SPLIT, 3, split)?;
    transparent!(JOIN, 2, join)?;
    transparent!(SEARCH, 2, search)?;
    env.add_overload(EQUALS, "cost", vec![DYN_TYPE, DYN_TYPE], equals)?;
    env.add_overload(IS_MEMBER, "cost", vec![DYN_TYPE, DYN_TYPE], is_member)?;
    env.add_member_overload(DISTINCT, "cost", LIST_TYPE, Vec::new(), distinct)
}

/// The approximate memory of a value.
fn weight(value: &dyn Val) -> usize {
    let contents = if let Some(text) = value.downcast_ref::<CelString>() {
        text.inner().len()
    } else if let Some(list) = value.downcast_ref::<CelList>() {
        list.iter().map(|member| weight(member.as_ref())).sum()
    } else if let Some(map) = value.downcast_ref::<CelMap>() {
        let members = map.inner().iter();
        members
            .map(|(name, member)| weight(name.inner()) + weight(member.as_ref()))
            .sum()
    } else {
        value
            .downcast_ref::<CelBytes>()
            .map_or(0, |bytes| bytes.inner().len())
    };
    VALUE_BYTES + contents
}

fn text<'a>(value: &'a CowVal<'_, '_>) -> &'a str {
    value.downcast_ref::<CelString>().map_or("", CelString::inner)
}

fn length(value: &CowVal<'_, '_>) -> usize {
    value.downcast_ref::<CelList>().map_or(0, |list| list.len())
}

/// `None` for a negative number, which means no limit.
fn count(value: Option<&CowVal<'_, '_>>) -> Option<usize> {
    usize::try_from(*value?.downcast_ref::<CelInt>()?.inner()).ok()
}

pub(super) fn scan(value: &dyn Val) -> Result<(), Stopped> {
    meter::spend(weight(value) / BYTES_PER_STEP, 0)
}

/// Accounts for a result of `bytes`. It replaces its operand if that is a temporary value.
fn produce(operand: &CowVal<'_, '_>, bytes: usize) -> Result<(), Stopped> {
    let read = weight(operand.as_ref());
    meter::spend(read.max(bytes) / BYTES_PER_STEP, bytes)?;
    if operand.is_owned() {
        meter::release_to(meter::bytes().saturating_sub(read.min(bytes)));
    }
    Ok(())
}

fn look_up(index: &dyn Val) -> Result<(), Stopped> {
    // The library's error for a fraction contains a copy of the list, whose size is not known here.
    let is_fraction = index
        .downcast_ref::<CelDouble>()
        .is_some_and(|number| number.inner().fract() != 0.0 || number.inner().abs() >= 2f64.powi(53));
    if is_fraction {
        meter::spend(meter::bytes() / BYTES_PER_STEP, 0)?;
    }
    scan(index)
}

fn sort(list: &CowVal<'_, '_>) -> Result<(), Stopped> {
    let (bytes, rounds) = (weight(list.as_ref()), length(list).max(1).ilog2() as usize);
    meter::spend(rounds * (2 * length(list) + bytes / COMPARED_BYTES_PER_STEP), 0)?;
    produce(list, bytes)
}

/// The matches of a pattern, up to a limit. An empty pattern matches around each character.
fn occurrences(text: &str, pattern: &str, limit: Option<usize>) -> Result<usize, Stopped> {
    meter::spend((text.len() + pattern.len()) / BYTES_PER_STEP, 0)?;
    let found = match pattern.as_bytes() {
        [] => text.chars().count() + 1,
        [byte] => memchr::memchr_iter(*byte, text.as_bytes()).count(),
        pattern => memchr::memmem::find_iter(text.as_bytes(), pattern).count(),
    };
    meter::spend(found, 0)?;
    Ok(found.min(limit.unwrap_or(usize::MAX)))
}

fn replace(whole: &CowVal<'_, '_>, args: &[CowVal<'_, '_>]) -> Result<(), Stopped> {
    let [from, to, limit] = args else { return Ok(()) };
    let found = occurrences(text(whole), text(from), count(Some(limit)))?;
    let kept = text(whole).len().saturating_sub(found * text(from).len());
    produce(whole, kept.saturating_add(found.saturating_mul(text(to).len())))
}

fn split(whole: &CowVal<'_, '_>, args: &[CowVal<'_, '_>]) -> Result<(), Stopped> {
    let [separator, limit] = args else { return Ok(()) };
    let parts = occurrences(text(whole), text(separator), count(Some(limit)))? + 1;
    produce(whole, text(whole).len() + parts * VALUE_BYTES)
}

fn join(list: &CowVal<'_, '_>, separator: &[CowVal<'_, '_>]) -> Result<(), Stopped> {
    let members = weight(list.as_ref()) - length(list) * VALUE_BYTES;
    produce(
        list,
        members + length(list) * separator.first().map_or("", text).len(),
    )
}

/// The library converts both strings to characters, and compares the needle at every position.
fn search(whole: &CowVal<'_, '_>, needle: &[CowVal<'_, '_>]) -> Result<(), Stopped> {
    let (whole, before) = (text(whole).len(), meter::bytes());
    let needle = needle
        .first()
        .and_then(|needle| needle.downcast_ref::<CelString>());
    let needle = needle.map_or(whole, |needle| needle.inner().len());
    let steps = whole.saturating_mul(1 + needle.min(whole) / COMPARED_BYTES_PER_STEP);
    meter::spend(steps.saturating_add(needle), size_of::<char>() * (whole + needle))?;
    meter::release_to(before);
    Ok(())
}

/// The steps of comparing a value with any other.
fn comparison_steps(value: &dyn Val) -> usize {
    1 + (weight(value) - VALUE_BYTES) / COMPARED_BYTES_PER_STEP
}

fn boolean<'b, 'v>(value: bool) -> CowVal<'b, 'v> {
    CowVal::owned(CelBool::from(value))
}

fn equals<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [left, right] = args.as_slice() else {
        return Err(ExecutionError::MissingArgumentOrTarget);
    };
    // Values of different types or lengths are unequal at once.
    if left.get_type() == right.get_type() && text(left).len() == text(right).len() {
        meter::spend(2 * comparison_steps(left.as_ref()), 0)?;
    }
    Ok(boolean(left == right))
}

fn any_member<T>(members: &[T], value: &dyn Val, is_equal: impl Fn(&T) -> bool) -> Result<bool, Stopped> {
    let steps = comparison_steps(value);
    meter::spend(steps, 0)?;
    for chunk in members.chunks(MEMBERS_PER_CHARGE.div_ceil(steps)) {
        meter::spend(chunk.len() * steps, 0)?;
        if chunk.iter().any(&is_equal) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_member<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [value, container] = args.as_slice() else {
        return Err(ExecutionError::MissingArgumentOrTarget);
    };
    if let Some(list) = container.downcast_ref::<CelList>() {
        let found = any_member(list.inner(), value.as_ref(), |member| {
            member.equals(value.as_ref())
        });
        return Ok(boolean(found?));
    }
    scan(value.as_ref())?;
    let map = container.as_container().ok_or_else(|| {
        let types = [value, container].map(|operand| operand.get_type().name().to_owned());
        ExecutionError::no_such_overload(operators::IN, types.into())
    })?;
    map.contains(value.as_ref()).map(boolean)
}

fn distinct<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let list = args.first().and_then(|list| list.downcast_ref::<CelList>());
    let mut unique: Vec<Box<dyn Val + 'v>> = Vec::new();
    for member in list.ok_or(ExecutionError::MissingArgumentOrTarget)?.inner() {
        if !any_member(&unique, member.as_ref(), |seen| member.equals(seen.as_ref()))? {
            unique.push(member.clone());
        }
    }
    Ok(CowVal::owned(CelList::from(unique)))
}

/// The most members that a declaration adds to one object.
fn widest_object(field: &Field) -> usize {
    let inner = field.fields.values().chain(field.items.as_deref());
    inner.map(widest_object).fold(field.fields.len(), usize::max)
}

/// The number of declared fields that a value lacks, at any depth.
fn missing_fields(json: &str, field: &Field) -> usize {
    match (json.as_bytes().first(), field.items.as_deref()) {
        (Some(b'['), Some(items)) => {
            let members = json::members(json).into_iter();
            members.map(|member| missing_fields(member, items)).sum()
        }
        (Some(b'{'), _) if !field.fields.is_empty() => {
            let object = json::Object::parse(json).unwrap_or_default();
            let fields = field.fields.iter();
            fields
                .map(|(name, inner)| object.get(name).map_or(1, |member| missing_fields(member, inner)))
                .sum()
        }
        _ => 0,
    }
}

/// Accounts for converting JSON to a value that an expression mentions `uses` times.
pub(super) fn convert(json: &str, field: Option<&Field>, uses: usize) -> Result<(), Stopped> {
    let (mut values, mut objects, mut parsed_bytes) = (1, 0, 0);
    if json.starts_with(['[', '{']) {
        let (mut depth, mut is_quoted, mut is_escaped) = (0usize, false, false);
        for byte in json.bytes() {
            // Each level of nesting parses its contents again.
            parsed_bytes += depth;
            match byte {
                _ if is_escaped => is_escaped = false,
                b'\\' => is_escaped = true,
                b'"' => is_quoted = !is_quoted,
                _ if is_quoted => {}
                b',' | b':' => values += 1,
                b'[' => (depth, values) = (depth + 1, values + 1),
                b'{' => (depth, values, objects) = (depth + 1, values + 1, objects + 1),
                b']' | b'}' => depth = depth.saturating_sub(1),
                _ => {}
            }
        }
    }
    let spend = |values: usize, text: usize, parsed_bytes: usize| {
        let bytes = text + values * VALUE_BYTES;
        meter::spend(
            values * NODE_STEPS + (parsed_bytes + uses * bytes) / BYTES_PER_STEP,
            bytes,
        )
    };
    meter::exempt_input(json.len());
    // First, because counting the missing fields takes memory too.
    spend(values, json.len(), parsed_bytes)?;
    let Some(field) = field.filter(|_| objects > 0) else {
        return Ok(());
    };
    // Missing fields become null. Those that are present are counted already.
    let at_most = 2 * objects * widest_object(field);
    let missing = if at_most <= MAX_ESTIMATED_VALUES {
        at_most.saturating_sub(values)
    } else {
        2 * missing_fields(json, field)
    };
    spend(missing, 0, 0)
}
