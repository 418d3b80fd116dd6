//! Shell completions and man pages.

use std::fs;
use std::io::{Write, stdout};
use std::path::PathBuf;

use anyhow::Context;
use clap::Command;
use clap_complete::Shell;

/// The arguments of `pliant-node completions`.
#[derive(Debug, clap::Args)]
pub struct CompletionsArgs {
    /// Shell to generate completions for
    shell: Shell,
}

/// The arguments of `pliant-node man`.
#[derive(Debug, clap::Args)]
pub struct ManArgs {
    /// Directory for one page per command, created if missing [default: print the pliant-node page to standard output]
    #[arg(value_name = "DIR")]
    to: Option<PathBuf>,
}

/// Prints the completion script for `root`.
pub fn completions(args: &CompletionsArgs, mut root: Command) -> anyhow::Result<()> {
    // Generate into a buffer, because `clap_complete` panics on a write error.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut root, "pliant-node", &mut script);
    stdout()
        .write_all(&script)
        .context("cannot write to standard output")
}

/// Writes the man pages of `root`.
pub fn man(args: &ManArgs, root: Command) -> anyhow::Result<()> {
    if let Some(folder) = &args.to {
        return fs::create_dir_all(folder)
            .and_then(|()| clap_mangen::generate_to(root, folder))
            .with_context(|| format!("cannot write man pages to {}", folder.display()));
    }
    let mut page = Vec::new();
    clap_mangen::Man::new(root)
        .render(&mut page)
        .context("cannot render the man page")?;
    stdout()
        .write_all(&page)
        .context("cannot write to standard output")
}
