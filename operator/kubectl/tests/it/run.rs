//! Runs the plugin as a subprocess.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, ChildStderr, Command, Stdio};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::api::Api;

/// A plugin invocation with a kubeconfig for one API server.
pub struct Program {
    folder: TempDir,
    command: Command,
}

pub struct Running {
    _folder: TempDir,
    child: Child,
    stderr: BufReader<ChildStderr>,
    stderr_text: String,
}

/// The exit code and output of a finished run.
#[derive(Debug)]
pub struct Output {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Program {
    pub fn new(address: &str, arguments: &[&str]) -> Self {
        let folder = TempDir::new().unwrap();
        let file = folder.path().join("config");
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "here",
            "clusters": [{"name": "here", "cluster": {"server": format!("http://{address}")}}],
            "contexts": [{"name": "here", "context": {"cluster": "here", "namespace": "sales"}}],
        });
        std::fs::write(&file, config.to_string()).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_kubectl-pliant"));
        command.args(arguments).current_dir(folder.path());
        // The plugin must bypass this proxy for the API server.
        command
            .env("KUBECONFIG", file)
            .env("TZ", "UTC")
            .env("HTTPS_PROXY", "http://127.0.0.1:1");
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        Self { folder, command }
    }

    pub fn command(&mut self) -> &mut Command {
        &mut self.command
    }

    pub fn start(mut self) -> Running {
        let mut child = self.command.spawn().unwrap();
        Running {
            _folder: self.folder,
            stderr: BufReader::new(child.stderr.take().unwrap()),
            child,
            stderr_text: String::new(),
        }
    }
}

impl Running {
    /// Waits until standard error contains `part`.
    pub fn wait_for_stderr(&mut self, part: &str) {
        while !self.stderr_text.contains(part) {
            let read = self.stderr.read_line(&mut self.stderr_text).unwrap();
            assert!(
                read > 0,
                "standard error never contained {part:?}: {}",
                self.stderr_text
            );
        }
    }

    /// Streams the lines of standard output.
    pub fn lines(&mut self) -> impl Iterator<Item = String> + use<> {
        BufReader::new(self.child.stdout.take().unwrap())
            .lines()
            .map(Result::unwrap)
    }

    pub fn wait(mut self) -> Output {
        let (mut stdout, mut stderr) = (String::new(), self.stderr_text);
        self.stderr.read_to_string(&mut stderr).unwrap();
        let output = self.child.stdout.take();
        output.map(|mut output| output.read_to_string(&mut stdout).unwrap());
        Output {
            code: self.child.wait().unwrap().code(),
            stdout,
            stderr,
        }
    }

    pub fn stop(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Output {
    /// The JSON objects on standard output.
    pub fn json(&self) -> Vec<Value> {
        self.stdout
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }
}

impl Api {
    pub fn start(&self, arguments: &[&str]) -> Running {
        Program::new(&self.address, arguments).start()
    }

    /// Runs the plugin to completion.
    pub fn run(&self, arguments: &[&str]) -> Output {
        self.start(arguments).wait()
    }
}
