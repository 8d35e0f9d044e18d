//! The argument order of `flock`: one name, and then the command without `--`.

use std::ffi::OsString;

use clap::{ArgAction, Command};

/// Returns whether this process's arguments include `--`.
pub fn has_separator() -> bool {
    std::env::args_os().any(|argument| argument == "--")
}

/// Adapts the `run` subcommand to the arguments. Without a `--`, nothing can tell a second name from
/// the command, so the command starts at the first word after the name that is not an option.
pub fn adapt(cli: Command) -> Command {
    if has_separator() {
        return cli;
    }
    cli.mut_subcommand("run", |run| {
        run.mut_arg("names", |names| names.action(ArgAction::Set).num_args(1))
            .mut_arg("command", |command| {
                command.last(false).trailing_var_arg(true)
            })
    })
}

/// Returns advice for arguments that `cli` has refused, if they are for `run` and include a `--`.
/// That may belong to the command, whose options were then taken for those of `run`.
pub fn separator_tip(cli: Command) -> Option<&'static str> {
    let matches = cli.ignore_errors(true).try_get_matches().ok()?;
    (has_separator() && matches.subcommand_name() == Some("run")).then_some(
        "if the command contains --, put another -- before it: run NAME -- ssh -t HOST -- COMMAND",
    )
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
