//! Writes to stdout and stderr. Unlike `println!`, these functions do not panic on a closed pipe.

use std::io::{self, ErrorKind, IsTerminal, Write};
use std::process;

use serde::Serialize;

use crate::exit::{self, CliError, Result};

pub const CLEAR_LINE: &str = "\r\x1b[K";
pub const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";
/// Makes the terminal truncate long lines.
pub const WRAP_OFF: &str = "\x1b[?7l";
pub const WRAP_ON: &str = "\x1b[?7h";

#[derive(Clone, Copy, PartialEq)]
pub enum Format {
    Text,
    Json,
}

/// Writes to stdout, or exits if that fails. A closed pipe, as in `| head`, counts as success.
pub fn stdout(text: &str) {
    let mut stdout = io::stdout();
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::BrokenPipe => process::exit(exit::SUCCESS.into()),
        Err(error) => {
            report(&format!("cannot write to stdout: {error}"));
            process::exit(exit::ERROR.into());
        }
    }
}

/// Returns the number of rows, if stdout is a terminal that can be redrawn.
#[cfg(unix)]
pub fn terminal_height() -> Option<u16> {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
    // A terminal of unknown size reports 0 rows.
    (size.ws_row > 0).then_some(size.ws_row)
}

/// A Windows console may print escape sequences literally, so it is treated like a pipe.
#[cfg(not(unix))]
pub fn terminal_height() -> Option<u16> {
    None
}

/// Writes one line of JSON to stdout.
pub fn json(value: impl Serialize) {
    let json = serde_json::to_string(&value).expect("CLI output types serialize to JSON");
    // serde_json escapes only ASCII controls. Escaping the others does not change the value.
    let json = replace_controls(&json, |control| format!("\\u{:04x}", u32::from(control)));
    stdout(&(json + "\n"));
}

/// Writes to stderr. Errors are ignored, so that a closed terminal does not affect the command.
pub fn stderr(text: &str) {
    let _ = io::stderr().write_all(text.as_bytes());
}

/// Writes a diagnostic line to stderr.
pub fn report(message: &str) {
    stderr(&format!("lockwright: {}\n", escape_controls(message)));
}

/// Asks a question on the terminal, and returns whether the answer is yes.
pub fn confirm(question: &str) -> Result<bool> {
    if !io::stdin().is_terminal() {
        return Err(CliError::new(
            exit::ERROR,
            "cannot ask for confirmation: stdin is not a terminal (use --yes)",
        ));
    }
    stderr(&format!("{question} [y/N] "));
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}

/// Escapes control characters, so that a lock or client name cannot inject terminal sequences.
pub fn escape_controls(text: &str) -> String {
    replace_controls(text, |control| control.escape_default().to_string())
}

fn replace_controls(text: &str, escape: impl Fn(char) -> String) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if is_control(character) {
            escaped.push_str(&escape(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Includes Unicode's bidirectional controls, line separators and zero-width spaces, but not the
/// joiners that emoji and some scripts need. The dashboard's `app.js` has the same list.
fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
}
