//! Command errors and their exit codes.

use std::fmt;
use std::process::ExitCode;

use pliantdb_core::Error;
pub use pliantdb_core::failure::Kind;

/// The help text that lists the exit codes.
pub const EXIT_CODES: &str = "Exit codes: 0 success; 1 failure; 2 partial success (some lines were rejected); 3 invalid arguments, \
     settings or input; 4 server unreachable; 5 access denied.";

/// A command error with a message.
#[derive(Debug)]
pub struct Failure {
    pub(crate) kind: Kind,
    pub(crate) message: String,
}

impl Failure {
    /// A failure of kind [`Kind::Usage`].
    pub fn usage(message: impl fmt::Display) -> Self {
        Self::new(Kind::Usage, message)
    }

    /// A failure of any kind.
    pub fn new(kind: Kind, message: impl fmt::Display) -> Self {
        Self {
            kind,
            message: message.to_string(),
        }
    }

    /// Prefixes the message with `context`.
    pub(crate) fn context(self, context: impl fmt::Display) -> Self {
        Self {
            kind: self.kind,
            message: format!("{context}: {}", self.message),
        }
    }

    /// The exit code of the process.
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(self.kind.code())
    }
}

fn kind_of(error: &Error) -> Kind {
    match error {
        Error::Unreachable(_) | Error::Disconnected(_) | Error::TimedOut | Error::Unavailable(_) => {
            Kind::Unreachable
        }
        Error::Unauthenticated(_) | Error::Denied(_) => Kind::Denied,
        _ => Kind::Failed,
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::new(kind_of(&error), &error)
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        let kind = error.downcast_ref::<Error>().map_or(Kind::Failed, kind_of);
        Self::new(kind, format!("{error:#}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_errors_by_exit_code() {
        for (error, kind) in [
            (Error::Unreachable("x".to_owned()), Kind::Unreachable),
            (Error::Unauthenticated("x".to_owned()), Kind::Denied),
            (Error::invalid("x"), Kind::Failed),
        ] {
            assert_eq!(Failure::from(error.clone()).kind, kind);
            assert_eq!(Failure::from(anyhow::Error::from(error)).kind, kind);
        }
    }
}
