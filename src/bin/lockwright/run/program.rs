//! Starts a program as a shell would.

use std::ffi::OsStr;
use std::io;

use rustix::io::Errno;
use tokio::process::{Child, Command};

use crate::exit::{self, CliError, Result};

pub fn spawn(command: &mut Command) -> Result<Child> {
    let child = match command.spawn() {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOEXEC) => {
            through_shell(command.as_std()).spawn()
        }
        child => child,
    };
    child.map_err(|error| cannot_run(command.as_std().get_program(), &error))
}

/// The kernel refuses a script without `#!`, and the shell then runs it itself.
fn through_shell(command: &std::process::Command) -> Command {
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", r#"exec "$0" "$@""#])
        .arg(command.get_program())
        .args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    shell
}

fn cannot_run(program: &OsStr, error: &io::Error) -> CliError {
    let code = match error.kind() {
        io::ErrorKind::NotFound => exit::COMMAND_NOT_FOUND,
        _ => exit::COMMAND_NOT_EXECUTABLE,
    };
    CliError::new(code, format!("cannot run {program:?}: {error}"))
}
