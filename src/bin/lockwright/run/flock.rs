//! The argument order of `flock`: one name, and then the command without `--`.

use std::ffi::OsString;

use clap::{ArgAction, Command};

use super::program;
use crate::exit::{self, CliError, Result};

/// Adapts the `run` subcommand to `arguments`. Without a `--`, nothing can tell a second name from
/// the command, so the command starts at the first word after the name that is not an option.
pub fn adapt(cli: Command, arguments: &[OsString]) -> Command {
    if arguments.iter().any(|argument| argument == "--") {
        return cli;
    }
    cli.mut_subcommand("run", |run| {
        run.mut_arg("names", |names| names.action(ArgAction::Set).num_args(1))
            .mut_arg("command", |command| {
                command.last(false).trailing_var_arg(true)
            })
    })
}

/// Refuses the names in a line such as `/run/a.lock ssh host -- reboot`. Its author means the `--`
/// for `ssh`, and would reboot this machine.
pub fn reject_wrapper(names: &[String]) -> Result<()> {
    match names {
        [file, wrapper, ..] if is_lock_file(file) && program::exists(wrapper) => {
            let message = format!(
                "nothing was run: {wrapper:?} is a program, but every word before the first -- is a \
                 lock's name. To run it under the lock, write `{file} -- {wrapper} ...`, and leave the \
                 rest of the line as it is. To lock every name, start with one that is not a path, or \
                 nest two runs"
            );
            Err(CliError::new(exit::ERROR, message))
        }
        _ => Ok(()),
    }
}

/// A slash alone is no evidence, because names such as `tenant/7` are common.
fn is_lock_file(name: &str) -> bool {
    ["/", "./", "../", "~/"].iter().any(|start| name.starts_with(start))
        || [".lock", ".lck", ".lockfile", ".pid"].iter().any(|end| name.ends_with(end))
}

/// Returns the command that `-c` stands for.
pub fn shell_command(script: &OsString) -> Vec<OsString> {
    let shell = std::env::var_os("SHELL").filter(|shell| !shell.is_empty());
    vec![
        shell.unwrap_or("/bin/sh".into()),
        "-c".into(),
        script.clone(),
    ]
}
