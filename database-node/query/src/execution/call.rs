//! Turns a request's parameters into a call. Parameters are only ever values: no expression contains them as text.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use pliantdb_core::{ApiName, Body, Error, RoleName, shorten};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::endpoint::Endpoint;
use crate::error::{Violation, Violations, choices};
use crate::execution::sealing::{self, CursorSeal};
use crate::limits::{MAX_ITEMS, MAX_PARAMETER_BYTES, MAX_VIOLATIONS};
use crate::meter::{self, BYTES_PER_STEP};
use crate::planning::filter::Filter;
use crate::planning::sort::Cursor;
use crate::schema::Schema;
use crate::schema::definition::{Field, FieldType};
use crate::schema::validation::{fill_defaults, printable, validate};
use crate::values::json::{self, Doc, Object, Value};
use crate::values::path::FieldPath;

const AFTER: &str = "after";
const LIMIT: &str = "limit";
/// Reserved only in an endpoint with `total`. It travels among the parameters, because [`Call`] cannot gain a field.
pub(crate) const OFFSET: &str = "offset";
const VERSION: &str = "schemaVersion";
pub(crate) const RESERVED_PARAMETERS: [&str; 3] = [AFTER, LIMIT, VERSION];

/// The variable `user`.
#[derive(Debug, Clone, Default, Serialize)]
pub struct User {
    /// A condition that reads a missing id does not hold, so such a caller does not own the documents without an owner.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub roles: Vec<RoleName>,
    pub anonymous: bool,
    /// The claims of a JWT.
    pub claims: serde_json::Map<String, serde_json::Value>,
}

/// The parameters of a request.
#[derive(Debug, Clone, Default)]
pub struct Parameters {
    /// From a path or a query string. The declared type decides how a value is parsed.
    pub text: Vec<(String, String)>,
    /// A JSON object.
    pub json: Option<Body>,
}

/// The values of `params` and `user` as JSON, and of `now` in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Arguments {
    pub(crate) params: String,
    pub(crate) user: String,
    pub(crate) now: i64,
}

impl Arguments {
    /// Whether the caller sent neither a value nor null for a parameter, or for an object that contains it.
    pub(crate) fn omits(&self, parameter: &FieldPath) -> bool {
        let mut json = self.params.clone();
        for name in &parameter.segments {
            match Object::parse(&json).map(|object| object.get_with_null(name).map(str::to_owned)) {
                Some(Some(member)) => json = member,
                Some(None) => return true,
                None => return false,
            }
        }
        false
    }
}

/// A call with valid parameters. Nodes exchange it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Call {
    pub(crate) generation: u64,
    pub(crate) version: u32,
    pub(crate) endpoint: ApiName,
    pub(crate) arguments: Arguments,
    pub(crate) after: Option<Cursor>,
    /// Becomes `after` in [`crate::CursorSeal::open`], before the call is sent.
    #[serde(skip)]
    pub(crate) sealed_after: Option<String>,
    /// Set by [`Endpoint::check`], because it takes an evaluation of the conditions.
    #[serde(skip)]
    pub(crate) seal: OnceLock<Option<CursorSeal>>,
    pub(crate) limit: usize,
    is_write: bool,
}

/// The result of [`Endpoint::check`].
#[derive(Debug)]
pub enum Checked {
    Permitted(Call),
    /// The rule does not hold for the caller.
    Denied,
    Invalid(Violations),
}

pub(crate) fn foreign_cursor() -> Violation {
    Violation::new(
        AFTER,
        "is not a cursor of this query; pass the next of the previous page with the same parameters, or start again without it",
    )
}

impl Call {
    /// The size of its parameters.
    #[must_use]
    pub fn parameter_bytes(&self) -> usize {
        self.arguments.params.len()
    }

    /// That of the schema which it was checked against.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// The same call with another `now`, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn at(mut self, now: u64) -> Self {
        self.arguments.now = i64::try_from(now).unwrap_or(i64::MAX);
        self
    }

    /// Whether it continues after a page.
    #[must_use]
    pub fn has_cursor(&self) -> bool {
        self.after.is_some() || self.sealed_after.is_some()
    }

    #[must_use]
    pub fn is_write(&self) -> bool {
        self.is_write
    }

    /// The parameters with their defaults, as a JSON object.
    #[must_use]
    pub fn parameters(&self) -> &str {
        &self.arguments.params
    }

    /// The variable `user`, as JSON.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.arguments.user
    }
}

impl Parameters {
    /// The model version that the caller asks for.
    ///
    /// # Errors
    /// If it is not a version.
    pub fn version(&self) -> Result<Option<u32>, Violations> {
        let object = self
            .json
            .as_ref()
            .and_then(|body| Object::parse(body.as_str()))
            .unwrap_or_default();
        let text = self
            .text
            .iter()
            .find(|(name, _)| name == VERSION)
            .map(|(_, value)| value.as_str());
        let parse = |text: &str| {
            text.parse().map_err(|_| {
                Violation::new(
                    VERSION,
                    format!("must be a version such as 1, but is {:?}", shorten(text)),
                )
            })
        };
        Ok(text.or(object.get(VERSION)).map(parse).transpose()?)
    }
}

/// Converts a value from a URL to JSON. One that does not parse stays a string, which validation then reports.
fn to_json(text: &str, field: Option<&Field>) -> String {
    let is_text = field.is_none_or(|field| matches!(field.kind, FieldType::String | FieldType::Timestamp));
    if !is_text && text != "null" && Body::parse(text.into()).is_ok() {
        text.trim().to_owned()
    } else {
        json::quote(text)
    }
}

impl Endpoint {
    /// Combines [`Endpoint::call`] and [`Endpoint::permits`], within the limits of a request.
    ///
    /// # Errors
    /// As [`meter::limited`].
    pub fn check(
        &self,
        schema: &Schema,
        parameters: &Parameters,
        user: &User,
        now: u64,
    ) -> Result<Checked, Error> {
        meter::limited(|| {
            // Validating parses the body several times.
            let bytes = parameters.json.as_ref().map_or(0, |body| body.as_str().len());
            if meter::spend(8 * bytes / BYTES_PER_STEP, 0).is_err() {
                return Checked::Denied;
            }
            match self.call(schema, parameters, user, now) {
                Ok(call) if self.permits(&call) => {
                    call.seal.get_or_init(|| self.compute_seal(&call));
                    Checked::Permitted(call)
                }
                Ok(_) => Checked::Denied,
                Err(violations) => Checked::Invalid(violations),
            }
        })
    }

    /// Validates the parameters of a call. `now` is in milliseconds since the Unix epoch.
    ///
    /// # Errors
    /// One violation per wrong parameter.
    pub fn call(
        &self,
        schema: &Schema,
        parameters: &Parameters,
        user: &User,
        now: u64,
    ) -> Result<Call, Violations> {
        let (mut violations, declared) = (Vec::new(), &self.parameters);
        let mut values = self.merge(parameters, &mut violations)?;
        let (after, limit) = if self.is_paged() {
            (values.remove(AFTER), values.remove(LIMIT))
        } else {
            (None, None)
        };
        values.remove(VERSION);
        for (name, json) in values.iter().take(MAX_VIOLATIONS) {
            if !declared.contains_key(name) {
                violations.push(Violation::new(
                    printable(name),
                    format!(
                        "is not a parameter of {}; {}",
                        self.name,
                        choices(declared.keys())
                    ),
                ));
            } else if json.starts_with('[') && json::members(json).len() > MAX_ITEMS {
                violations.push(Violation::new(
                    name,
                    format!("must have at most {MAX_ITEMS} members"),
                ));
            }
        }
        // A null is the same as an omitted parameter, except that a step stores it.
        for (name, field) in declared {
            if values.get(name).is_none() && (field.default.is_some() || self.steps().is_empty()) {
                values.remove(name);
            }
        }
        fill_defaults(declared, &mut values);
        violations.extend(validate(declared, false, &values));
        for merge in self.steps().iter().filter_map(|step| step.merge.as_ref()) {
            if violations.is_empty() {
                violations = merge.violations(&values);
            }
        }
        let arguments = Arguments {
            params: values.to_json(),
            user: serde_json::to_string(user).unwrap_or_default(),
            now: i64::try_from(now).unwrap_or(i64::MAX),
        };
        if violations.is_empty() {
            violations = self.omissions.violations(&arguments);
        }
        let limit = match limit
            .filter(|json| json != "null")
            .map(|json| (json.trim_matches('"').parse::<usize>(), json))
        {
            None => self.limit(),
            Some((Ok(limit), _)) if (1..=self.limit()).contains(&limit) => limit,
            Some((_, json)) => {
                violations.push(Violation::new(
                    LIMIT,
                    format!(
                        "must be 1 to {}, but is {}",
                        self.limit(),
                        printable(json.trim_matches('"'))
                    ),
                ));
                0
            }
        };
        let mut call = Call {
            generation: schema.generation(),
            version: self.version,
            endpoint: self.name.clone(),
            arguments,
            after: None,
            sealed_after: None,
            seal: OnceLock::new(),
            limit,
            is_write: self.is_write(),
        };
        if let Some(json) = after.filter(|json| json != "null") {
            let text = Value::of(&json).into_id().unwrap_or_default();
            match text.strip_prefix(sealing::PREFIX) {
                Some(sealed) => call.sealed_after = self.cursor_seal(&call).map(|_| sealed.to_owned()),
                None => call.after = Cursor::decode(&text, self.cursor_tag(&call.arguments)),
            }
            violations.extend((!call.has_cursor()).then(foreign_cursor));
            if self.offset(&call) > Some(0) {
                violations.push(Violation::new(
                    OFFSET,
                    "cannot be combined with after; give one of them",
                ));
            }
        }
        if violations.is_empty() {
            Ok(call)
        } else {
            Err(Violations(violations))
        }
    }

    /// The items to skip, if the endpoint declares `total`.
    pub(crate) fn offset(&self, call: &Call) -> Option<usize> {
        self.definition.total.then(|| {
            match Doc::new("", call.parameters()).fields.get(OFFSET).map(Value::of) {
                Some(Value::Integer(offset)) => usize::try_from(offset).unwrap_or(0),
                _ => 0,
            }
        })
    }

    /// Combines the body and the values from the URL.
    fn merge<'p>(
        &self,
        parameters: &'p Parameters,
        violations: &mut Vec<Violation>,
    ) -> Result<Object<'p>, Violations> {
        let json = parameters.json.as_ref().map_or("{}", |body| body.as_str().trim());
        if json.len()
            + parameters
                .text
                .iter()
                .map(|(name, value)| name.len() + value.len())
                .sum::<usize>()
            > MAX_PARAMETER_BYTES
        {
            return Err(Violation::new(
                "body",
                format!("the parameters exceed the limit of {MAX_PARAMETER_BYTES} bytes"),
            )
            .into());
        }
        let values = if matches!(json, "null" | "{}") {
            Some(Object::default())
        } else {
            Object::parse(json)
        };
        let mut values =
            values.ok_or_else(|| Violation::new("body", "must be a JSON object with the parameters"))?;
        let mut sorted = Vec::from_iter(&parameters.text);
        sorted.sort_by_key(|(name, _)| name);
        for pairs in sorted.chunk_by(|one, other| one.0 == other.0).take(MAX_ITEMS) {
            let [(name, first), others @ ..] = pairs else {
                continue;
            };
            let field = self.parameters.get(name);
            let json = match (field.filter(|field| field.kind == FieldType::Array), others) {
                _ if values.get(name).is_some() && name != VERSION => None,
                (Some(_), []) if to_json(first, field).starts_with('[') => Some(to_json(first, field)),
                (Some(array), _) => Some(json::array(
                    pairs
                        .iter()
                        .map(|(_, text)| to_json(text, array.items.as_deref())),
                )),
                (None, []) => Some(to_json(first, field)),
                (None, _) => None,
            };
            violations.extend(
                json.is_none()
                    .then(|| Violation::new(printable(name), "is given more than once; give it once")),
            );
            values.set(name, json.unwrap_or_else(|| to_json(first, field)));
        }
        Ok(values)
    }

    /// Whether the parts of the row rule that concern only the caller hold.
    #[must_use]
    pub fn permits(&self, call: &Call) -> bool {
        self.fault().is_none()
            && (self.caller_rule.is_empty()
                || !Filter::bind(&self.caller_rule, &call.arguments).is_impossible)
    }

    /// Whether its rule names the users that it admits, so that they need no permission.
    #[must_use]
    pub fn rule_admits_users(&self) -> bool {
        self.rule_admits_users
    }

    /// What a response can depend on of the caller, apart from the id. [`User::attributes`] has the values.
    #[must_use]
    pub fn user_attributes(&self) -> &BTreeSet<String> {
        &self.inventory.user_attributes
    }

    /// Whether its result can change with time alone.
    #[must_use]
    pub fn reads_now(&self) -> bool {
        self.inventory.reads_now
    }

    /// Identifies a read's result: calls with equal keys get the same items from the same documents, apart from `now`.
    #[must_use]
    pub fn cache_key(&self, call: &Call) -> Vec<u8> {
        let Call {
            generation,
            version,
            endpoint,
            arguments: Arguments { params, user, now: _ },
            after,
            sealed_after,
            seal: _,
            limit,
            is_write: _,
        } = call;
        let user = self.inventory.reads_user.then_some(user);
        postcard::to_stdvec(&(
            generation,
            version,
            endpoint,
            params,
            user,
            after,
            sealed_after,
            limit,
        ))
        .unwrap_or_default()
    }

    /// Identifies the order of the items, so that a cursor into another order is refused.
    pub(crate) fn cursor_tag(&self, arguments: &Arguments) -> u32 {
        let sort = self
            .queries()
            .first()
            .and_then(|query| query.bound_sort(arguments))
            .unwrap_or_default();
        let fields: Vec<_> = sort
            .fields
            .iter()
            .map(|(path, _)| (&path.segments, path.kind()))
            .collect();
        let definition = &self.definition;
        let order = (&self.name, fields, &definition.sort, &definition.group_by);
        xxh3_64(&serde_json::to_vec(&order).unwrap_or_default()) as u32
    }
}
