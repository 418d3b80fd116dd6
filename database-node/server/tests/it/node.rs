//! A `pliant-node` process, and a client for it.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::ops::{Deref, DerefMut};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use nix::sys::ptrace;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use pliantdb_conformance::ports::reserved_address;
use pliantdb_testkit::cluster::ClusterNode;
pub(crate) use pliantdb_testkit::http::{HttpResponse, agent, http_request};
use pliantdb_testkit::{NodeProcess, TIMEOUT, poll, serve_command};

/// A `pliant-node` command with an empty environment.
pub(crate) fn command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pliant-node"));
    command.env_clear().stdin(Stdio::null());
    command.env("PLIANT_TEST_NO_BOOTSTRAP_WAIT", "1");
    command
}

/// The command that serves `data`, on free loopback ports unless `arguments` name others.
pub(crate) fn serve(data: &Path, arguments: &[&str]) -> Command {
    serve_command(command(), data, arguments, reserved_address)
}

/// Runs a command to completion.
pub(crate) fn run(arguments: &[&str]) -> Output {
    command().args(arguments).output().unwrap()
}

/// Runs `pliant-node`, which must succeed, and returns its standard output.
#[track_caller]
pub(crate) fn run_ok(arguments: &[&str]) -> String {
    succeed(command().args(arguments))
}

/// Runs a command that must succeed, and returns its standard output.
#[track_caller]
pub(crate) fn succeed(command: &mut Command) -> String {
    String::from_utf8_lossy(&expect_exit(command, 0).stdout).into_owned()
}

/// Runs a command that must exit with `code`, and returns its standard error.
#[track_caller]
pub(crate) fn fail(command: &mut Command, code: i32) -> String {
    String::from_utf8(expect_exit(command, code).stderr).unwrap()
}

#[track_caller]
fn expect_exit(command: &mut Command, code: i32) -> Output {
    let output = command.output().unwrap();
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert_eq!(
        output.status.code(),
        Some(code),
        "{command:?}\n{stdout}\n{stderr}"
    );
    output
}

/// A value of `PATH` with which a shell finds `pliant-node`.
pub(crate) fn search_path() -> String {
    let programs = Path::new(env!("CARGO_BIN_EXE_pliant-node")).parent().unwrap();
    format!("{}:{}", programs.display(), std::env::var("PATH").unwrap())
}

/// Writes a private master key file that repeats one hexadecimal byte, and returns its path.
pub(crate) fn key_file(path: impl AsRef<Path>, byte: &str) -> String {
    fs::write(&path, byte.repeat(32)).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o400)).unwrap();
    path.as_ref().display().to_string()
}

/// The value of a series, which is a metric's name with its labels.
pub(crate) fn metric_value(metrics: &str, series: &str) -> f64 {
    let mut lines = metrics.lines();
    let value = lines.find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok());
    value.unwrap_or_else(|| panic!("no {series} in {metrics}"))
}

/// A running node and an HTTP client for it.
pub(crate) struct Node {
    process: NodeProcess,
    /// The bearer token for admin requests.
    pub(crate) token: Option<&'static str>,
    agent: ureq::Agent,
}

/// A thread that is suspended with ptrace until this is dropped.
struct SuspendedThread(Pid);

impl Drop for SuspendedThread {
    fn drop(&mut self) {
        let _ = ptrace::detach(self.0, None);
    }
}

impl Deref for Node {
    type Target = NodeProcess;

    fn deref(&self) -> &NodeProcess {
        &self.process
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut NodeProcess {
        &mut self.process
    }
}

impl ClusterNode for Node {
    fn wait_until_listening(&mut self) {
        self.wait_for_listeners();
    }

    fn captured_log(&self) -> Option<String> {
        Some(self.log())
    }
}

impl Node {
    /// Serves `data` on free loopback ports.
    pub(crate) fn start(data: &Path) -> Self {
        Self::start_with(data, &[])
    }

    pub(crate) fn start_with(data: &Path, arguments: &[&str]) -> Self {
        Self::spawn(serve(data, arguments))
    }

    /// Spawns `command`, which must log JSON, and waits until it accepts clients.
    pub(crate) fn spawn(command: Command) -> Self {
        let mut node = Self::launch(command);
        node.wait_for_listeners();
        node
    }

    /// Spawns `command`, which must log JSON, and waits only for the admin listener.
    pub(crate) fn launch(command: Command) -> Self {
        Self {
            process: NodeProcess::launch(command).unwrap_or_else(|error| panic!("{error}")),
            token: None,
            agent: agent(),
        }
    }

    pub(crate) fn wait_for_listeners(&mut self) {
        self.process
            .wait_for_listeners()
            .unwrap_or_else(|error| panic!("{error}"));
    }

    /// Calls `run` while the node's thread `name` is suspended. Its other threads keep running.
    pub(crate) fn with_thread_suspended<T>(&self, name: &str, run: impl FnOnce() -> T) -> T {
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid())).unwrap();
        let mut threads = threads.map(|thread| thread.unwrap().path());
        let thread = threads.find(|thread| {
            let comm = fs::read_to_string(thread.join("comm"));
            comm.is_ok_and(|comm| comm.trim() == name)
        });
        let id = thread.as_ref().unwrap().file_name().unwrap().to_str().unwrap();
        let id = Pid::from_raw(id.parse().unwrap());
        ptrace::attach(id).unwrap();
        // Detach even if `run` panics: a process with a traced thread cannot be reaped.
        let _suspended = SuspendedThread(id);
        waitpid(id, Some(WaitPidFlag::__WALL)).unwrap();
        run()
    }

    /// Sends a request to the client listener. Panics if there is no response.
    pub(crate) fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> HttpResponse {
        self.try_send(method, path, headers, body)
            .unwrap_or_else(|error| panic!("{method} {path}: {error}"))
    }

    pub(crate) fn try_send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Result<HttpResponse, ureq::Error> {
        http_request(&self.agent, self.address, method, path, headers, body)
    }

    pub(crate) fn get(&self, path: &str) -> HttpResponse {
        self.send("GET", path, &[], "")
    }

    pub(crate) fn put(&self, path: &str, body: &str) -> HttpResponse {
        self.send("PUT", path, &[], body)
    }

    pub(crate) fn metrics(&self) -> String {
        self.admin_get("/metrics", &[]).body
    }

    pub(crate) fn metric(&self, series: &str) -> f64 {
        metric_value(&self.metrics(), series)
    }

    /// Waits until the metrics contain this exact line.
    pub(crate) fn wait_for_metric(&self, line: &str) {
        let metrics = || self.metrics();
        poll(TIMEOUT, Duration::from_millis(100), metrics, |metrics| {
            metrics.lines().any(|found| found == line)
        })
        .unwrap_or_else(|metrics| panic!("{line} is not among {metrics}"));
    }

    pub(crate) fn admin_get(&self, path: &str, headers: &[(&str, &str)]) -> HttpResponse {
        self.admin_send("GET", path, headers, "")
    }

    pub(crate) fn wait_until_ready(&self) {
        let status = || self.admin_get("/readyz", &[]).status;
        let result = poll(TIMEOUT, Duration::from_millis(20), status, |status| {
            *status == 200
        });
        assert!(result.is_ok(), "the node is not ready: {}", self.log());
    }

    pub(crate) fn admin_send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> HttpResponse {
        let bearer = self.token.map(|token| format!("Bearer {token}"));
        let bearer = bearer.iter().map(|bearer| ("Authorization", bearer.as_str()));
        let headers: Vec<_> = headers.iter().copied().chain(bearer).collect();
        http_request(&self.agent, self.admin, method, path, &headers, body).unwrap()
    }

    /// Sends raw bytes and reads until the node closes the connection.
    pub(crate) fn raw(&self, bytes: &[u8]) -> String {
        let mut stream = TcpStream::connect(self.address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(bytes).unwrap();
        let mut response = Vec::new();
        let _ = stream.read_to_end(&mut response);
        String::from_utf8_lossy(&response).into_owned()
    }
}
