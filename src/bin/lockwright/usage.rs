//! Prints the errors of the argument parser.

use clap::error::{ContextKind, ContextValue};

use crate::output;

/// How much of an argument an error quotes.
const MAX_QUOTED_CHARS: usize = 80;

/// Prints `error`. A `tip` replaces clap's advice on where to put a `--`.
pub fn report(mut error: clap::Error, tip: Option<&str>) {
    for kind in [
        ContextKind::InvalidArg,
        ContextKind::InvalidSubcommand,
        ContextKind::InvalidValue,
    ] {
        if let Some(ContextValue::String(text)) = error.get(kind)
            && let Some((end, _)) = text.char_indices().nth(MAX_QUOTED_CHARS)
        {
            let start = format!("{}... ({} bytes)", &text[..end], text.len());
            error.insert(kind, ContextValue::String(start));
            // A tip would repeat the argument.
            error.remove(ContextKind::Suggested);
        }
    }
    if let Some(tip) = tip {
        let tips = ContextValue::StyledStrs(vec![tip.to_owned().into()]);
        error.insert(ContextKind::Suggested, tips);
    }
    // The message can quote a lock name.
    for line in error.to_string().lines() {
        output::stderr(&(output::escape_controls(line) + "\n"));
    }
}
