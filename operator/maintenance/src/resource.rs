//! Converts `spec.maintenance` into validated windows and exclusions.

use jiff::SignedDuration;
use pliant_crds::{Duration, MaintenanceWindow};

use crate::maintenance::{Exclusion, Maintenance};
use crate::window::{Window, WindowError};

/// An invalid field of a PliantCluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct InvalidField {
    /// The field path.
    pub field: String,
    /// Why the value is invalid, and how to fix it.
    pub problem: String,
}

impl Maintenance {
    /// Validates `spec.maintenance`.
    ///
    /// # Errors
    /// Every invalid field.
    pub fn from_spec(spec: &pliant_crds::Maintenance) -> Result<Self, Vec<InvalidField>> {
        let (mut windows, mut errors) = (Vec::new(), Vec::new());
        for (index, window) in spec.windows.iter().enumerate() {
            match read_window(window) {
                Ok(window) => windows.push(window),
                Err((field, problem)) => errors.push(InvalidField {
                    field: format!("spec.maintenance.windows[{index}].{field}"),
                    problem,
                }),
            }
        }
        let exclusions = spec.exclusions.iter().map(|exclusion| Exclusion {
            from: exclusion.from.0,
            to: exclusion.to.0,
        });
        let result = Self::new(windows, exclusions.collect());
        if let Err(error) = &result {
            errors.push(InvalidField {
                field: "spec.maintenance".to_owned(),
                problem: error.to_string(),
            });
        }
        match result {
            Ok(maintenance) if errors.is_empty() => Ok(maintenance),
            _ => Err(errors),
        }
    }
}

/// Converts a window, or returns the name of the invalid field and the error.
fn read_window(spec: &MaintenanceWindow) -> Result<Window, (&'static str, String)> {
    let parse_duration = |field, text: &Duration| {
        let seconds = text.seconds().map_err(|error| (field, error.to_string()))?;
        Ok(SignedDuration::from_secs(
            i64::try_from(seconds).unwrap_or(i64::MAX),
        ))
    };
    let duration = parse_duration("duration", &spec.duration)?;
    let cutoff = spec.start_cutoff.as_ref();
    let cutoff = cutoff.map_or(Ok(SignedDuration::ZERO), |cutoff| {
        parse_duration("startCutoff", cutoff)
    })?;
    let (zone, allow) = (&spec.time_zone, spec.allow.iter().copied());
    Window::new(&spec.name, &spec.start, duration, zone, cutoff, allow).map_err(|error| {
        let field = match error {
            WindowError::Start { .. } => "start",
            WindowError::Duration(_) => "duration",
            WindowError::TimeZone(_) => "timeZone",
            WindowError::StartCutoff { .. } => "startCutoff",
            WindowError::AllowsNothing => "allow",
        };
        (field, error.to_string())
    })
}
