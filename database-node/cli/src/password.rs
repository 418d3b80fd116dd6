//! Password prompts.

use std::io::{self, BufRead, Write, stderr, stdin};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

use super::failure::Failure;

/// Disables terminal echo, and restores it on drop even if reading fails.
struct EchoGuard(Termios);

impl EchoGuard {
    fn disable_echo() -> io::Result<Self> {
        let original = tcgetattr(stdin())?;
        let mut no_echo = original.clone();
        no_echo.local_modes.remove(LocalModes::ECHO);
        tcsetattr(stdin(), OptionalActions::Flush, &no_echo)?;
        Ok(Self(original))
    }
}

impl Drop for EchoGuard {
    fn drop(&mut self) {
        let _ = tcsetattr(stdin(), OptionalActions::Now, &self.0);
    }
}

/// Reads a password without echoing it. Fails if there is no terminal or the input is empty.
pub(crate) fn prompt(prompt: &str) -> Result<String, Failure> {
    let read = || {
        write!(stderr(), "{prompt}")?;
        let mut line = String::new();
        let guard = EchoGuard::disable_echo()?;
        let read = stdin().lock().read_line(&mut line);
        drop(guard);
        writeln!(stderr())?;
        read.map(|_| line)
    };
    let line =
        read().map_err(|error: io::Error| Failure::usage(format!("cannot read the password: {error}")))?;
    let password = line.trim_end_matches(['\n', '\r']);
    if password.is_empty() {
        Err(Failure::usage("the password is empty"))
    } else {
        Ok(password.to_owned())
    }
}
