//! Routes requests to endpoints, by name or by a method and a path template such as `/customers/{id}/orders`.

use std::collections::BTreeMap;

use pliantdb_core::{ApiName, Error};
use serde::{Deserialize, Serialize};

use crate::endpoint::Endpoint;
use crate::error::{SchemaError, ensure};
use crate::schema::Schema;
use crate::schema::definition::{FieldType, Fields};
use crate::schema::model::Model;

/// An endpoint, and the parameters in the request's path.
type Match<'s> = (&'s Endpoint, Vec<(String, String)>);

/// An HTTP method.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Method {
    Get,
    Post,
    Put,
    Patch,
    Delete,
}

impl Method {
    pub const ALL: [Self; 5] = [Self::Get, Self::Post, Self::Put, Self::Patch, Self::Delete];

    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Put => "PUT",
            Self::Patch => "PATCH",
            Self::Delete => "DELETE",
        }
    }
}

#[derive(Debug, PartialEq)]
enum Segment {
    Literal(String),
    Parameter(String),
}

#[derive(Debug)]
pub(crate) struct Route(Vec<Segment>);

impl Route {
    pub(crate) fn parse(template: &str, parameters: &Fields) -> Result<Self, String> {
        let invalid = || format!("{template:?} is not a path; write one such as /customers/{{id}}/orders");
        let mut segments = Vec::new();
        for text in template.strip_prefix('/').ok_or_else(invalid)?.split('/') {
            let segment = match text.strip_prefix('{').and_then(|text| text.strip_suffix('}')) {
                None => Segment::Literal(text.parse::<ApiName>().map_err(|_| invalid())?.to_string()),
                Some(name)
                    if parameters
                        .get(name)
                        .is_some_and(|field| !matches!(field.kind, FieldType::Array | FieldType::Object)) =>
                {
                    Segment::Parameter(name.to_owned())
                }
                Some(name) => {
                    return Err(format!(
                        "{name} is not a parameter with a single value; declare it under parameters"
                    ));
                }
            };
            if matches!(segment, Segment::Parameter(_))
                && (segments.is_empty() || segments.contains(&segment))
            {
                return Err(format!("{text} cannot start the path or appear twice"));
            }
            segments.push(segment);
        }
        Ok(Self(segments))
    }

    /// Returns the parameters of a matching path.
    pub(crate) fn capture(&self, path: &[String]) -> Option<Vec<(String, String)>> {
        let mut parameters = Vec::new();
        for (segment, text) in self.0.iter().zip(path) {
            match segment {
                Segment::Literal(literal) if literal != text => return None,
                Segment::Literal(_) => {}
                Segment::Parameter(name) => parameters.push((name.clone(), text.clone())),
            }
        }
        (self.0.len() == path.len()).then_some(parameters)
    }

    pub(crate) fn has_parameter(&self, name: &str) -> bool {
        self.0.contains(&Segment::Parameter(name.to_owned()))
    }

    /// Orders the routes that match one path: the leftmost literal wins.
    fn rank(&self) -> Vec<bool> {
        self.0
            .iter()
            .map(|segment| matches!(segment, Segment::Parameter(_)))
            .collect()
    }

    fn overlaps(&self, other: &Self) -> bool {
        let differ = |pair: (&Segment, &Segment)| matches!(pair, (Segment::Literal(one), Segment::Literal(other)) if one != other);
        self.0.len() == other.0.len() && !self.0.iter().zip(&other.0).any(differ)
    }
}

impl Endpoint {
    /// The method that API descriptions show.
    pub(crate) fn method(&self) -> Method {
        self.definition.method.unwrap_or(if self.is_write() {
            Method::Post
        } else {
            Method::Get
        })
    }

    pub(crate) fn path(&self) -> String {
        self.definition
            .path
            .clone()
            .unwrap_or_else(|| format!("/{}", self.name))
    }

    /// The name accepts the default methods too, so that declaring `method` breaks no generated client.
    fn accepts(&self, method: Method, is_by_name: bool) -> bool {
        let is_default = method == Method::Post || (method == Method::Get && !self.is_write());
        self.definition.method.map_or(is_default, |declared| {
            method == declared || (is_by_name && is_default)
        })
    }
}

impl Model {
    fn route(&self, method: Option<Method>, path: &[String]) -> Option<Match<'_>> {
        let accepts = |endpoint: &Endpoint, is_by_name| {
            method.is_none_or(|method| endpoint.accepts(method, is_by_name))
        };
        if let [name] = path
            && let Some(endpoint) = name
                .parse::<ApiName>()
                .ok()
                .and_then(|name| self.endpoints.get(&name))
        {
            return accepts(endpoint, true).then(|| (endpoint, Vec::new()));
        }
        let matches = self.endpoints().filter_map(|endpoint| {
            let route = endpoint.route.as_ref()?;
            Some((endpoint, route.capture(path)?, route))
        });
        // The path decides first, so `DELETE /articles/feed` never deletes an article.
        let (endpoint, parameters, _) = matches.min_by_key(|(endpoint, _, route)| {
            (route.rank(), !accepts(endpoint, false), endpoint.method())
        })?;
        accepts(endpoint, false).then_some((endpoint, parameters))
    }
}

impl Schema {
    /// Finds an endpoint with this name or path, and the parameters in the path. A client that names no version also
    /// reaches the endpoints that only the next version has.
    ///
    /// # Errors
    /// [`pliantdb_core::Refusal::UnknownVersion`].
    pub fn route(&self, version: Option<u32>, path: &[String]) -> Result<Option<Match<'_>>, Error> {
        self.route_method(version, None, path)
    }

    /// Like [`Schema::route`], but the endpoint must accept `method`, if there is one.
    ///
    /// # Errors
    /// As [`Schema::route`].
    pub fn route_method(
        &self,
        version: Option<u32>,
        method: Option<Method>,
        path: &[String],
    ) -> Result<Option<Match<'_>>, Error> {
        Ok(match version {
            Some(_) => self.model(version)?.route(method, path),
            None => self.models().find_map(|model| model.route(method, path)),
        })
    }

    /// The methods that a path accepts.
    #[must_use]
    pub fn methods(&self, version: Option<u32>, path: &[String]) -> Vec<Method> {
        let is_served =
            |method: &Method| matches!(self.route_method(version, Some(*method), path), Ok(Some(_)));
        Method::ALL.into_iter().filter(is_served).collect()
    }
}

/// Returns the first path that overlaps another, which 0.1.1 refused.
pub(crate) fn check_unambiguous(
    endpoints: &BTreeMap<ApiName, Endpoint>,
) -> Result<Option<String>, SchemaError> {
    let mut overlapping = None;
    for (name, endpoint) in endpoints {
        let Some(route) = &endpoint.route else { continue };
        let at = format!("endpoints.{name}.path");
        for (other, rival) in endpoints.iter().filter(|(other, _)| *other != name) {
            ensure(
                route.capture(&[other.to_string()]).is_none(),
                &at,
                format_args!("the endpoint {other} matches the same requests by its name; rename it"),
            )?;
            let Some(theirs) = rival.route.as_ref().filter(|theirs| route.overlaps(theirs)) else {
                continue;
            };
            overlapping.get_or_insert_with(|| at.clone());
            if route.rank() == theirs.rank() {
                let is_shared = |method| endpoint.accepts(method, false) && rival.accepts(method, false);
                ensure(
                    !Method::ALL.into_iter().any(is_shared),
                    &at,
                    format_args!(
                        "the endpoint {other} matches the same requests; change one path, or give each its own method"
                    ),
                )?;
                ensure(
                    route.0 == theirs.0,
                    &at,
                    format_args!(
                        "the endpoint {other} has this path as {}; use the same parameter names",
                        rival.path()
                    ),
                )?;
            }
        }
    }
    Ok(overlapping)
}
