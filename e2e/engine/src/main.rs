//! Compares embedded PliantDB with BonsaiDb and raw RocksDB on the same disk. Each job runs on every contender in turn,
//! for several rounds. Prints one JSON line per metric.
//!
//! `e2e/bench engine` passes the path of the BonsaiDb contender. Environment: `ENGINE_ROUNDS`, `ENGINE_MILLISECONDS`
//! (per timed run), `ENGINE_DOCUMENTS`, `ENGINE_DIRECTORY`.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "it is a command")]

use std::path::{Path, PathBuf};

use load::comparison::{Sample, Samples};
use load::contender::{Contender, Program};
use load::job::{Job, JobResult};
use load::{Failure, env_number};

/// The logical size of an insert: the document without its ID.
const INSERT_BYTES: f64 = 256.0;

/// A comparison to report, with the target throughput ratio.
struct Goal {
    job: &'static str,
    ours: &'static str,
    peer: &'static str,
    ratio: Option<f64>,
}

const fn goal(job: &'static str, ours: &'static str, peer: &'static str, ratio: Option<f64>) -> Goal {
    Goal {
        job,
        ours,
        peer,
        ratio,
    }
}

const BONSAIDB: &str = "BonsaiDb 0.5";
const ROCKSDB_ASYNC: &str = "raw RocksDB, tasks";
const ROCKSDB_BLOCKING: &str = "raw RocksDB, threads";

/// Each PliantDB API against its peers.
const GOALS: [Goal; 18] = [
    goal("insert_64", "async", BONSAIDB, Some(25.0)),
    goal("insert_64", "async", ROCKSDB_ASYNC, Some(0.7)),
    goal("insert_64", "blocking", BONSAIDB, Some(25.0)),
    goal("insert_64", "blocking", ROCKSDB_BLOCKING, Some(0.7)),
    goal("insert_1", "async", BONSAIDB, Some(2.5)),
    goal("insert_1", "async", ROCKSDB_ASYNC, Some(0.85)),
    goal("insert_1", "blocking", BONSAIDB, Some(2.5)),
    goal("insert_1", "blocking", ROCKSDB_BLOCKING, Some(0.85)),
    goal("get_64", "async", BONSAIDB, Some(3.0)),
    goal("get_64", "async", ROCKSDB_ASYNC, Some(0.6)),
    goal("get_64", "blocking", BONSAIDB, Some(3.0)),
    goal("get_64", "blocking", ROCKSDB_BLOCKING, Some(0.6)),
    goal("get_1", "async", BONSAIDB, Some(10.0)),
    goal("get_1", "async", ROCKSDB_ASYNC, Some(0.6)),
    goal("get_1", "blocking", BONSAIDB, Some(10.0)),
    goal("get_1", "blocking", ROCKSDB_BLOCKING, Some(0.6)),
    goal("view_1", "async", BONSAIDB, Some(5.0)),
    goal("reduce", "async", BONSAIDB, None),
];

fn main() -> Result<(), Failure> {
    let bonsaidb = PathBuf::from(
        std::env::args()
            .nth(1)
            .ok_or("usage: engine-bench CONTENDER-BONSAIDB")?,
    );
    let programs = programs(bonsaidb)?;
    let rounds = env_number("ENGINE_ROUNDS", 7)?.max(1);
    let milliseconds = env_number("ENGINE_MILLISECONDS", 1000)?;
    let documents = env_number("ENGINE_DOCUMENTS", 1_000_000)?;
    let directory = std::env::var("ENGINE_DIRECTORY").unwrap_or_else(|_| "/var/tmp".to_owned());
    let directory = tempfile::Builder::new()
        .prefix("pliantdb-engine-")
        .tempdir_in(&directory)?;
    let mut samples = Samples::default();
    run_jobs(
        &programs,
        directory.path(),
        rounds,
        milliseconds,
        documents,
        &mut samples,
    )?;
    for goal in &GOALS {
        let targets: Vec<_> = goal.ratio.map(|ratio| ("per_s", ratio)).into_iter().collect();
        for line in samples.lines("engine", goal.job, goal.ours, goal.peer, &targets) {
            println!("{line}");
        }
    }
    for (allocator, suffix) in [("glibc", ""), ("jemalloc", "-jemalloc")] {
        let mut path = programs[0].path.clone().into_os_string();
        path.push(suffix);
        println!("{}", memory(allocator, path.into(), directory.path())?);
    }
    Ok(())
}

/// Measures peak memory while a process with a 1 GiB limit loads and uses many small documents. The goal is the cache
/// size of that memory plan plus 150 MiB.
fn memory(allocator: &'static str, path: PathBuf, directory: &Path) -> Result<serde_json::Value, Failure> {
    const LIMIT: u64 = 1 << 30;
    let documents = env_number("ENGINE_MEMORY_DOCUMENTS", 10_000_000)?;
    let program = Program {
        name: allocator,
        path,
        arguments: &["blocking", "1073741824"],
    };
    let data = directory.join(allocator);
    let mut contender = Contender::start(&program, &data)?;
    let mut peak = 0;
    for (name, job) in [
        ("load", Job::Load { documents }),
        (
            "get_64",
            Job::Get {
                clients: 64,
                milliseconds: 10_000,
            },
        ),
        (
            "insert_64",
            Job::Insert {
                clients: 64,
                milliseconds: 5_000,
            },
        ),
    ] {
        let result = contender.run(job)?;
        report(name, 0, &format!("PliantDB within 1 GiB, {allocator}"), &result);
        peak = result.peak;
    }
    drop(contender);
    std::fs::remove_dir_all(data)?;
    let goal = ((LIMIT / 4) >> 20) + 150;
    let peak = peak >> 20;
    Ok(serde_json::json!({
        "bench": "engine", "metric": format!("peak_mib_{documents}_documents_{allocator}"), "pliantdb": peak, "peer": null,
        "peer_name": null, "ratio": null, "spread": null, "goal": goal, "met": peak <= goal,
    }))
}

/// The PliantDB and RocksDB contenders are in the same directory as this program.
fn programs(bonsaidb: PathBuf) -> Result<[Program; 5], Failure> {
    let here = std::env::current_exe()?;
    let here = here.parent().ok_or("the executable has no parent directory")?;
    let program = |name, path: &Path, arguments| Program {
        name,
        path: path.to_owned(),
        arguments,
    };
    let (pliantdb, rocksdb) = (here.join("contender-pliantdb"), here.join("contender-rocksdb"));
    Ok([
        program("async", &pliantdb, &["async"]),
        program(ROCKSDB_ASYNC, &rocksdb, &["async"]),
        program("blocking", &pliantdb, &["blocking"]),
        program(ROCKSDB_BLOCKING, &rocksdb, &["blocking"]),
        program(BONSAIDB, &bonsaidb, &[]),
    ])
}

/// Runs every job on every contender in turn, for several rounds.
fn run_jobs(
    programs: &[Program],
    directory: &Path,
    rounds: u64,
    milliseconds: u64,
    documents: u64,
    samples: &mut Samples,
) -> Result<(), Failure> {
    let mut contenders = Vec::new();
    for (number, program) in programs.iter().enumerate() {
        contenders.push((
            program.name,
            Contender::start(program, &directory.join(number.to_string()))?,
        ));
    }
    let jobs = [
        ("load", Job::Load { documents }),
        (
            "get_1",
            Job::Get {
                clients: 1,
                milliseconds,
            },
        ),
        (
            "get_64",
            Job::Get {
                clients: 64,
                milliseconds,
            },
        ),
        (
            "insert_1",
            Job::Insert {
                clients: 1,
                milliseconds,
            },
        ),
        (
            "insert_64",
            Job::Insert {
                clients: 64,
                milliseconds,
            },
        ),
        ("load_view", Job::LoadView { documents }),
        (
            "view_1",
            Job::View {
                clients: 1,
                milliseconds,
            },
        ),
        ("reduce", Job::Reduce { milliseconds }),
    ];
    for (name, job) in jobs {
        let is_load = matches!(job, Job::Load { .. } | Job::LoadView { .. });
        let is_insert = matches!(job, Job::Insert { .. });
        for round in 0..if is_load { 1 } else { rounds } {
            for (contender_name, contender) in &mut contenders {
                // Flush the previous contender's dirty pages, so that they do not slow down this one's syncs.
                std::process::Command::new("sync").status()?;
                let result = contender.run(job)?;
                report(name, round, contender_name, &result);
                let Some(run) = result.run else { continue };
                let bytes = result.disk_bytes as f64 / (run.all_operations as f64 * INSERT_BYTES);
                // Counting syncs adds overhead, so it gets a separate run.
                let syncs = if round == 0 && is_insert {
                    let (result, syncs) = contender.run_counting_syncs(job)?;
                    let operations = result.run.map_or(0, |run| run.all_operations);
                    syncs.map(|syncs| 1000.0 * syncs as f64 / operations as f64)
                } else {
                    None
                };
                samples.add(
                    name,
                    contender_name,
                    round,
                    Sample {
                        run,
                        bytes_per_byte: is_insert.then_some(bytes),
                        syncs_per_1000: syncs,
                    },
                );
            }
        }
    }
    Ok(())
}

fn report(job: &str, round: u64, contender: &str, result: &JobResult) {
    let mib = |bytes: u64| bytes >> 20;
    let outcome = match (&result.run, &result.failure) {
        (_, Some(failure)) => failure.clone(),
        (Some(run), _) => format!("{:.0}/s, p99 {:.0} us", run.per_second, run.p99),
        _ => "done".to_owned(),
    };
    let (resident, peak) = (mib(result.resident), mib(result.peak));
    eprintln!("{job}, round {round}, {contender}: {outcome}; {resident} MiB resident, {peak} MiB peak");
}
