//! The argument order of `flock`: one name, and then the command without `--`.

use std::ffi::OsString;

use clap::{ArgAction, Command};

use super::program;
use crate::exit::{self, CliError, Result};
use crate::output;

/// Programs that run the command in their arguments.
const WRAPPERS: [&str; 6] = [
    // On another host
    "ssh autossh sshpass mosh rsh pdsh clush tsh gcloud heroku vagrant srun",
    // In a container or sandbox
    "docker docker-compose podman nerdctl kubectl oc lxc lxc-attach incus pct",
    "chroot schroot nsenter unshare bwrap firejail machinectl systemd-nspawn",
    // As another user
    "sudo su doas runuser setpriv pkexec gosu su-exec run0 systemd-run",
    // With a limit or another environment
    "env nice ionice chrt taskset prlimit cpulimit timeout flock lockwright aws-vault",
    "sh bash dash zsh nohup setsid stdbuf time chronic xargs parallel strace",
];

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
///
/// Any other installed program only causes a warning, because `test` and `sync` are good names too.
pub fn check_for_wrapper(names: &[String]) -> Result<()> {
    let [file, second, ..] = names else {
        return Ok(());
    };
    if !is_lock_file(file) || !program::exists(second) {
        return Ok(());
    }
    let advice = format!(
        "{second:?} is a program, but every word before the first -- is a lock's name. To run it \
         under the lock, write `{file} -- {second} ...`, and leave the rest of the line as it is. To \
         lock every name, start with one that is not a path, or nest two runs"
    );
    if second.contains('/') || is_wrapper(second) {
        return Err(CliError::new(
            exit::ERROR,
            format!("nothing was run: {advice}"),
        ));
    }
    output::report(&format!("warning: {advice}"));
    Ok(())
}

fn is_wrapper(program: &str) -> bool {
    WRAPPERS.iter().flat_map(|group| group.split(' ')).any(|it| it == program)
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
