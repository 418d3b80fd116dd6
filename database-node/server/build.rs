//! Places the functions of `hot-functions.txt` next to each other in optimized builds of `pliant-node`.
//!
//! A request runs hundreds of short functions. In the default order, most are on pages of their own, which compete for the
//! processor's TLB. The order affects only speed, and the linker ignores names that no longer exist.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs, io};

const FUNCTIONS: &str = "hot-functions.txt";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    if variable("CARGO_CFG_TARGET_OS") != "linux" || variable("PROFILE") != "release" {
        return Ok(());
    }
    println!("cargo::rerun-if-changed={FUNCTIONS}");
    let directory = PathBuf::from(variable("OUT_DIR"));
    let script = directory.join("hot-functions.ld");
    fs::write(&script, linker_script(&fs::read_to_string(FUNCTIONS)?))?;
    let argument = format!("-T{}", script.display());
    if linker_accepts(&argument, &directory)? {
        println!("cargo::rustc-link-arg-bins={argument}");
    } else {
        println!(
            "cargo::warning=the linker cannot order functions; for a faster pliant-node, use LLD or GNU ld"
        );
    }
    Ok(())
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_default()
}

fn linker_script(functions: &str) -> String {
    let patterns = functions.lines().filter(|line| !line.starts_with('#'));
    let sections: String = patterns
        .flat_map(|pattern| ["*(.text.", pattern, ")\n"])
        .collect();
    // `INSERT` keeps the linker's default script for everything else.
    format!("SECTIONS {{ .text.hot : {{\n{sections}}} }} INSERT BEFORE .text;\n")
}

/// Links an empty program with this build's linker and flags, because gold and mold lack `INSERT`.
fn linker_accepts(argument: &str, directory: &Path) -> io::Result<bool> {
    let source = directory.join("probe.rs");
    fs::write(&source, "fn main() {}")?;
    let status = Command::new(variable("RUSTC"))
        .arg(source)
        .arg("--out-dir")
        .arg(directory)
        .args(["--cap-lints=allow", "--target", &variable("TARGET")])
        .args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .args(variable("CARGO_ENCODED_RUSTFLAGS").split_terminator('\x1f'))
        .arg(format!("-Clink-arg={argument}"))
        .stdout(Stdio::null())
        .status()?;
    Ok(status.success())
}
