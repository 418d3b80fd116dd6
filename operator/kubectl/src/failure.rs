//! Command errors and their exit codes, which match those of `pliant-node`.

use std::error::Error;
use std::fmt;
use std::process::ExitCode;

use kube::core::Status;
use kube::runtime::watcher;
pub(crate) use pliantdb_core::failure::Kind;

pub(crate) const EXIT_CODES: &str = "Exit codes: 0 success; 1 failure; 2 partial success; 3 invalid arguments or resource; 4 API server \
     unreachable; 5 access denied.";

/// A command error with a one-line message.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) kind: Kind,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn new(kind: Kind, message: impl fmt::Display) -> Self {
        Self {
            kind,
            message: message.to_string(),
        }
    }

    pub(crate) fn usage(message: impl fmt::Display) -> Self {
        Self::new(Kind::Usage, message)
    }

    pub(crate) fn failed(message: impl fmt::Display) -> Self {
        Self::new(Kind::Failed, message)
    }

    pub(crate) fn exit_code(&self) -> ExitCode {
        ExitCode::from(self.kind.code())
    }
}

/// Formats an error with its sources.
pub(crate) fn error_chain(error: &dyn Error) -> String {
    let (mut text, mut source) = (error.to_string(), error.source());
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        // Some errors already include their source's message.
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let kind = match status.code {
            400 | 422 => Kind::Usage,
            401 | 403 => Kind::Denied,
            429 | 503 | 504 => Kind::Unreachable,
            _ => Kind::Failed,
        };
        Self::new(kind, status.message)
    }
}

impl From<kube::Error> for Failure {
    fn from(error: kube::Error) -> Self {
        let unreachable = |error: &dyn Error| {
            let message = format!("cannot reach the API server: {}", error_chain(error));
            Self::new(Kind::Unreachable, message)
        };
        match error {
            kube::Error::Api(status) => (*status).into(),
            kube::Error::Service(error) => unreachable(&*error),
            kube::Error::HyperError(error) => unreachable(&error),
            kube::Error::ReadEvents(error) => unreachable(&error),
            kube::Error::Auth(error) => Self::new(Kind::Denied, error_chain(&error)),
            error => Self::failed(error_chain(&error)),
        }
    }
}

impl From<watcher::Error> for Failure {
    fn from(error: watcher::Error) -> Self {
        match error {
            watcher::Error::InitialListFailed(error)
            | watcher::Error::WatchStartFailed(error)
            | watcher::Error::WatchFailed(error) => error.into(),
            watcher::Error::WatchError(status) => (*status).into(),
            error @ watcher::Error::NoResourceVersion => Self::failed(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_status_maps_to_failure_kind() {
        for (code, kind) in [
            (422, Kind::Usage),
            (403, Kind::Denied),
            (409, Kind::Failed),
            (503, Kind::Unreachable),
        ] {
            let status = Status::failure("words", "").with_code(code);
            let failure = Failure::from(kube::Error::Api(status.boxed()));
            assert_eq!((failure.kind, failure.message.as_str()), (kind, "words"));
        }
    }
}
