//! The configuration file: one YAML mapping with the keys of [`Inputs`] and [`IdentityInputs`].

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{DeserializeSeed, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::{ConfigError, IdentityInputs, Inputs};

/// In bytes.
const MAX_FILE_SIZE: u64 = 1 << 20;

pub(super) const IDENTITY_KEYS: [&str; 6] = [
    "jwtAudienceClaim",
    "jwtRolesClaim",
    "jwtRoleMapping",
    "jwtDefaultRoles",
    "jwtRequiredClaims",
    "trustedProxies",
];

#[derive(Default)]
pub(super) struct ConfigFile {
    pub(super) inputs: Inputs,
    pub(super) identity: IdentityInputs,
}

pub(super) fn read(path: &Path) -> Result<ConfigFile, ConfigError> {
    let unreadable = |reason: String| ConfigError::Unreadable {
        path: path.to_owned(),
        reason,
    };
    let mut text = String::new();
    let file = File::open(path).map_err(|error| unreadable(error.to_string()))?;
    file.take(MAX_FILE_SIZE + 1)
        .read_to_string(&mut text)
        .map_err(|error| unreadable(error.to_string()))?;
    if text.len() as u64 > MAX_FILE_SIZE {
        return Err(unreadable(format!("it is larger than {MAX_FILE_SIZE} bytes")));
    }
    parse(&text).map_err(|reason| ConfigError::Invalid {
        path: path.to_owned(),
        reason,
    })
}

pub(super) fn parse(text: &str) -> Result<ConfigFile, String> {
    if text
        .lines()
        .all(|line| line.trim().is_empty() || line.trim_start().starts_with('#'))
    {
        return Ok(ConfigFile::default());
    }
    // Omit the source snippet, so that the error fits on one log line.
    let options = serde_saphyr::options! { with_snippet: false };
    serde_saphyr::from_str_with_options(text, options).map_err(|mut error| {
        if let serde_saphyr::Error::SerdeUnknownField { expected, .. } = &mut error {
            expected.extend(IDENTITY_KEYS);
        }
        error.to_string()
    })
}

// `#[serde(flatten)]` would accept unknown keys, and refuse an unquoted number for a string.
impl<'de> Deserialize<'de> for ConfigFile {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_struct("ConfigFile", &[], FileVisitor)
    }
}

struct FileVisitor;

impl<'de> Visitor<'de> for FileVisitor {
    type Value = ConfigFile;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a mapping of settings")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<ConfigFile, A::Error> {
        let mut identity = IdentityInputs::default();
        let others = IdentityFilter {
            map,
            identity: &mut identity,
        };
        let inputs = Inputs::deserialize(MapAccessDeserializer::new(others))?;
        Ok(ConfigFile { inputs, identity })
    }
}

/// Stores the entries of [`IDENTITY_KEYS`], and yields the others.
struct IdentityFilter<'a, A> {
    map: A,
    identity: &'a mut IdentityInputs,
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for IdentityFilter<'_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        while let Some(key) = self.map.next_key::<String>()? {
            match key.as_str() {
                "jwtAudienceClaim" => self.identity.jwt_audience_claim = self.map.next_value()?,
                "jwtRolesClaim" => self.identity.jwt_roles_claim = self.map.next_value()?,
                "jwtRoleMapping" => self.identity.jwt_role_mapping = self.map.next_value()?,
                "jwtDefaultRoles" => self.identity.jwt_default_roles = self.map.next_value()?,
                "jwtRequiredClaims" => self.identity.jwt_required_claims = self.map.next_value()?,
                "trustedProxies" => self.identity.trusted_proxies = self.map.next_value()?,
                other => {
                    return seed
                        .deserialize(StrDeserializer::<A::Error>::new(other))
                        .map(Some);
                }
            }
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.map.next_value_seed(seed)
    }
}
