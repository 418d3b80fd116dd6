//! Runs a contender process.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use crate::Failure;
use crate::job::{Job, JobResult};

/// How to start a contender.
#[derive(Debug, Clone)]
pub struct Program {
    /// Its name in the results.
    pub name: &'static str,
    /// The executable. Its first argument is the data directory.
    pub path: std::path::PathBuf,
    /// The remaining arguments.
    pub arguments: &'static [&'static str],
}

/// A running contender.
pub struct Contender {
    process: Child,
    jobs: Option<ChildStdin>,
    results: BufReader<ChildStdout>,
}

impl Contender {
    /// Starts `program` on a directory that does not exist yet.
    pub fn start(program: &Program, directory: &Path) -> Result<Self, Failure> {
        let mut process = Command::new(&program.path)
            .arg(directory)
            .args(program.arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| format!("cannot start {}: {error}", program.path.display()))?;
        let jobs = process.stdin.take();
        let results = process.stdout.take().ok_or("the contender has no stdout")?;
        Ok(Self {
            process,
            jobs,
            results: BufReader::new(results),
        })
    }

    /// Sends a job and waits for its result.
    pub fn run(&mut self, job: Job) -> Result<JobResult, Failure> {
        let mut line = serde_json::to_string(&job)?;
        line.push('\n');
        let jobs = self.jobs.as_mut().ok_or("the contender's stdin is closed")?;
        jobs.write_all(line.as_bytes())?;
        line.clear();
        self.results.read_line(&mut line)?;
        if line.is_empty() {
            return Err("the contender exited without a result".into());
        }
        Ok(serde_json::from_str(&line)?)
    }

    /// Like [`Self::run`], but also counts fsync calls. The count is `None` unless perf is installed and allowed to
    /// trace.
    pub fn run_counting_syncs(&mut self, job: Job) -> Result<(JobResult, Option<u64>), Failure> {
        let counter = Command::new("perf")
            .args([
                "stat",
                "-x,",
                "-e",
                "syscalls:sys_enter_fsync,syscalls:sys_enter_fdatasync",
                "-p",
            ])
            .arg(self.process.id().to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn();
        let Ok(counter) = counter else {
            return Ok((self.run(job)?, None));
        };
        std::thread::sleep(std::time::Duration::from_millis(300));
        let result = self.run(job);
        Command::new("kill")
            .args(["-INT", &counter.id().to_string()])
            .status()?;
        let counts = counter.wait_with_output()?;
        let counts = String::from_utf8_lossy(&counts.stderr)
            .lines()
            .map(|line| line.split(',').next()?.parse::<u64>().ok())
            .sum();
        Ok((result?, counts))
    }
}

impl Drop for Contender {
    /// The contender exits when its stdin closes.
    fn drop(&mut self) {
        drop(self.jobs.take());
        // Best effort: `drop` cannot return errors.
        let _ = self.process.wait();
    }
}
