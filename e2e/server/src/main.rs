//! Compares `pliant-node` with BonsaiDb's server (both over QUIC) and with PostgreSQL (HTTP against its native
//! protocol), on the same machine and disk. Each job runs on every contender in turn, for several rounds. Prints one
//! JSON line per metric.
//!
//! `e2e/bench server` passes the paths of the binaries. Environment: `SERVER_ROUNDS`, `SERVER_MILLISECONDS` (per timed
//! run), `SERVER_DOCUMENTS`, `SERVER_DIRECTORY`.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "it is a command")]

use std::path::{Path, PathBuf};

use load::comparison::{Sample, Samples};
use load::contender::{Contender, Program};
use load::job::{Job, JobResult};
use load::{Failure, env_number};

const BONSAIDB: &str = "BonsaiDb 0.5 server";
const POSTGRES: &str = "PostgreSQL 15";

/// The job, the PliantDB contender, the peer, and the target throughput ratio.
const GOALS: [(&str, &str, &str, f64); 4] = [
    ("insert_64", "quic", BONSAIDB, 20.0),
    ("get_64", "quic", BONSAIDB, 2.5),
    ("insert_64", "http", POSTGRES, 1.0),
    ("get_64", "http", POSTGRES, 1.0),
];

fn main() -> Result<(), Failure> {
    let usage = "usage: server-bench PLIANT-NODE CONTENDER-BONSAIDB POSTGRES-PROGRAMS";
    let argument = |at| std::env::args().nth(at).ok_or(usage);
    let (node, bonsaidb, postgres) = (argument(1)?, argument(2)?, argument(3)?);
    let directory = server_bench::postgres::directory("SERVER_DIRECTORY", "pliantdb-server-")?;
    let here = std::env::current_exe()?;
    let here = here
        .parent()
        .ok_or("the executable has no parent directory")?
        .to_owned();
    let contender = |name, program: PathBuf, arguments: Vec<String>| {
        let arguments: Vec<&'static str> = arguments.into_iter().map(|text| &*text.leak()).collect();
        Program {
            name,
            path: program,
            arguments: arguments.leak(),
        }
    };
    let programs = [
        contender(
            "quic",
            here.join("contender-node"),
            vec![node.clone(), "quic".to_owned()],
        ),
        contender(BONSAIDB, bonsaidb.into(), vec!["server".to_owned()]),
        contender(
            "http",
            here.join("contender-node"),
            vec![node.clone(), "http".to_owned()],
        ),
        contender(POSTGRES, here.join("contender-postgres"), vec![postgres]),
    ];
    let samples = run_jobs(&programs, directory.path())?;
    for (job, ours, peer, goal) in GOALS {
        for line in samples.lines("server", job, ours, peer, &[("per_s", goal)]) {
            println!("{line}");
        }
    }
    Ok(())
}

/// Runs every job on every contender in turn, for several rounds.
fn run_jobs(programs: &[Program], directory: &Path) -> Result<Samples, Failure> {
    let rounds = env_number("SERVER_ROUNDS", 5)?.max(1);
    let milliseconds = env_number("SERVER_MILLISECONDS", 3000)?;
    let documents = env_number("SERVER_DOCUMENTS", 100_000)?;
    let mut contenders = Vec::new();
    for (number, program) in programs.iter().enumerate() {
        contenders.push((
            program.name,
            Contender::start(program, &directory.join(number.to_string()))?,
        ));
    }
    let clients = 64;
    let mut samples = Samples::default();
    for (name, job) in [
        ("load", Job::Load { documents }),
        (
            "get_64",
            Job::Get {
                clients,
                milliseconds,
            },
        ),
        (
            "insert_64",
            Job::Insert {
                clients,
                milliseconds,
            },
        ),
    ] {
        for round in 0..if name == "load" { 1 } else { rounds } {
            for (contender_name, contender) in &mut contenders {
                // Flush the previous contender's dirty pages, so that they do not slow down this one's syncs.
                std::process::Command::new("sync").status()?;
                let result = contender.run(job)?;
                report(name, round, contender_name, &result);
                if let Some(run) = result.run {
                    let sample = Sample {
                        run,
                        bytes_per_byte: None,
                        syncs_per_1000: None,
                    };
                    samples.add(name, contender_name, round, sample);
                }
            }
        }
    }
    Ok(samples)
}

fn report(job: &str, round: u64, contender: &str, result: &JobResult) {
    let outcome = match (&result.run, &result.failure) {
        (_, Some(failure)) => failure.clone(),
        (Some(run), _) => format!("{:.0}/s, p99 {:.0} us", run.per_second, run.p99),
        _ => "done".to_owned(),
    };
    eprintln!("{job}, round {round}, {contender}: {outcome}");
}
