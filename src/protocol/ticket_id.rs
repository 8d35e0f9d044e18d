//! The text of a ticket: `<client>:[0]<number>[.<task> | ..<label> | ...<label>]`.
//!
//! Every backend stores tickets, and no released client or script interprets more than their client
//! and number. So a ticket can carry its tags without a change to any stored format.

use std::fmt::Write;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use tokio::task;

/// With the longest client ID, a kept ticket then fills MySQL's column of 160 bytes.
pub const MAX_LABEL_BYTES: usize = 40;

/// The hold that takes all permits of a semaphore while its size is zero. Earlier versions, which
/// would refuse every request at that size, wait behind it as they do behind any holder.
pub const PAUSE_TICKET: &str = "paused/kept:0";

/// What a ticket says about its attempt.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct TicketTags {
    /// Written as a leading zero. The waiter keeps its position during a short disconnect.
    pub is_fair: bool,
    /// Replaces the task ID.
    pub label: Option<Arc<str>>,
}

/// The characters that a backend accepts after a ticket's colon.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TicketAlphabet {
    /// A label follows two dots, in unpadded URL-safe Base64.
    Base64,
    /// A label follows three dots, as three decimal digits per byte.
    Digits,
}

impl TicketTags {
    /// Reads the tags of a ticket. A malformed label counts as none.
    pub fn of(ticket: &str) -> Self {
        let suffix = ticket.rsplit(':').next().unwrap_or_default();
        let label = suffix.split_once("..").and_then(|(_, it)| decode_label(it));
        Self {
            is_fair: matches!(suffix.as_bytes(), [b'0', b'0'..=b'9', ..]),
            label: label.map(Arc::from),
        }
    }

    /// Appends the ticket with these tags, for an attempt by the current task.
    pub fn write_ticket(
        &self,
        client_id: &str,
        sequence: u64,
        alphabet: TicketAlphabet,
        id: &mut String,
    ) {
        id.push_str(client_id);
        id.push_str(if self.is_fair { ":0" } else { ":" });
        id.push_str(itoa::Buffer::new().format(sequence));
        let suffix = match (self.label.as_deref(), alphabet) {
            (None, _) => task::try_id().map_or(Ok(()), |task| write!(id, ".{task}")),
            (Some(label), TicketAlphabet::Base64) => {
                write!(id, "..{}", URL_SAFE_NO_PAD.encode(label))
            }
            (Some(label), TicketAlphabet::Digits) => {
                id.push_str("...");
                label.bytes().try_for_each(|byte| write!(id, "{byte:03}"))
            }
        };
        suffix.expect("writing to a string succeeds");
    }
}

pub fn ticket_number(ticket: &str) -> Option<u64> {
    ticket.rsplit(':').next()?.split('.').next()?.parse().ok()
}

fn decode_label(text: &str) -> Option<String> {
    let bytes = match text.strip_prefix('.') {
        Some(digits) => (digits.as_bytes().chunks(3))
            .map(|byte| str::from_utf8(byte).ok()?.parse().ok())
            .collect::<Option<_>>()?,
        None => URL_SAFE_NO_PAD.decode(text).ok()?,
    };
    let label = String::from_utf8(bytes).ok()?;
    (1..=MAX_LABEL_BYTES)
        .contains(&label.len())
        .then_some(label)
}
