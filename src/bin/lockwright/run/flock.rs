//! The argument order of `flock`: one name, and then the command without `--`.

use std::ffi::OsString;

use clap::{ArgAction, Command};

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

/// Returns the command that `-c` stands for.
pub fn shell_command(script: &OsString) -> Vec<OsString> {
    let shell = std::env::var_os("SHELL").filter(|shell| !shell.is_empty());
    vec![
        shell.unwrap_or("/bin/sh".into()),
        "-c".into(),
        script.clone(),
    ]
}
