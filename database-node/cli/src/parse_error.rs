//! Reports arguments that cannot be parsed.

use std::env;
use std::process::ExitCode;

use clap::error::ErrorKind;

use crate::failure::Failure;
use crate::output::{Format, Output};

/// Prints a clap error. `--help` and `--version` arrive as errors but exit successfully.
pub fn report_parse_error(error: &clap::Error) -> ExitCode {
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        // A closed standard output cannot be reported.
        let _ = error.print();
        return ExitCode::SUCCESS;
    }
    let message = error.render().to_string();
    let failure = Failure::usage(message.trim_start_matches("error: ").trim_end());
    if wants_json() {
        Output::new(Format::Json).failure(&failure);
    } else {
        let _ = error.print();
    }
    failure.exit_code()
}

/// Detects `--output json` even when the arguments failed to parse.
fn wants_json() -> bool {
    let arguments: Vec<_> = env::args().collect();
    let has_flag = arguments
        .windows(2)
        .any(|pair| matches!(pair, [flag, value] if flag == "--output" && value == "json"));
    has_flag
        || arguments.iter().any(|argument| argument == "--output=json")
        || env::var("PLIANT_OUTPUT").is_ok_and(|value| value == "json")
}
