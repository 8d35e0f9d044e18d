//! The text of a ticket: `<client>:[0]<number>[<suffix>]`.
//!
//! | Suffix | Meaning |
//! |---|---|
//! | `.<task>` | The task that made the attempt |
//! | `..<label>` or `...<label>` | A label, in one of the two [alphabets](TicketAlphabet) |
//! | `.c<length>v<number>` | The hold is covered by a [volume lease](super::volume) |
//! | `.c` | Any other hold of a cache |
//!
//! Every backend stores tickets, and no script interprets more than their client and
//! number. So a ticket can carry its tags without a change to any stored format.

use std::fmt::Write;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use tokio::task;

use super::client_id::{ClientId, kept_suffix};

/// With the longest client ID, a kept ticket then fills MySQL's column of 160 bytes.
pub const MAX_LABEL_BYTES: usize = 40;

/// The hold that takes all permits of a semaphore while its size is zero. Requests wait behind it
/// as they do behind any holder.
pub const PAUSE_TICKET: &str = concat!("paused", kept_suffix!(), ":0");

/// Occurs in the ticket of a kept hold, and in no other. For queries that run on the server.
pub const KEPT_MARKER: &str = concat!(kept_suffix!(), ":");

/// A ticket, split into its parts. Parsing does not allocate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TicketId<'a> {
    pub client: ClientId<'a>,
    /// Includes the leading zero of a fair waiter.
    number: &'a str,
    /// What follows the first dot after the number.
    suffix: &'a str,
}

/// How a cache entry's ticket refers to its cache and its volume lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Cover {
    /// The cache's name is this many bytes at the start of the lock's name.
    pub cache_length: usize,
    pub volume_number: u64,
}

impl<'a> TicketId<'a> {
    /// Accepts any text, because other libraries' holders are listed too. Text without a colon is
    /// only a client.
    pub fn parse(ticket: &'a str) -> Self {
        let (client, attempt) = ticket.rsplit_once(':').unwrap_or((ticket, ""));
        let (number, suffix) = attempt.split_once('.').unwrap_or((attempt, ""));
        Self {
            client: ClientId::new(client),
            number,
            suffix,
        }
    }

    /// Returns the sequence number, which is also the creation time in microseconds.
    pub fn number(self) -> Option<u64> {
        self.number.parse().ok()
    }

    /// Returns whether a digit follows the colon. Unlike [`number`](Self::number), it accepts any
    /// text after that digit.
    pub fn is_numbered(self) -> bool {
        self.number.starts_with(|first: char| first.is_ascii_digit())
    }

    pub fn is_kept(self) -> bool {
        self.client.is_kept() && !self.number.is_empty()
    }

    /// Returns whether work may be running under the hold, which is not so for a kept one or a cache's.
    pub fn is_for_work(self) -> bool {
        !self.is_kept() && !self.is_for_cache()
    }

    pub fn is_fair(self) -> bool {
        matches!(self.number.as_bytes(), [b'0', b'0'..=b'9', ..])
    }

    pub fn task(self) -> Option<u64> {
        self.suffix.parse().ok()
    }

    /// A malformed label counts as none.
    pub fn label(self) -> Option<String> {
        decode_label(self.suffix.strip_prefix('.')?)
    }

    /// Returns whether the hold is a cache's, which gives it up as soon as a writer waits.
    pub fn is_for_cache(self) -> bool {
        !self.is_kept() && (self.suffix == "c" || self.cover().is_some())
    }

    pub(super) fn cover(self) -> Option<Cover> {
        let (cache_length, volume_number) = self.suffix.strip_prefix('c')?.split_once('v')?;
        Some(Cover {
            cache_length: cache_length.parse().ok()?,
            volume_number: volume_number.parse().ok()?,
        })
    }

    /// Returns this ticket with `cover` in place of its suffix.
    pub(super) fn with_cover(self, cover: Cover) -> String {
        let (client, number) = (self.client.as_str(), self.number);
        let mut ticket =
            String::with_capacity(client.len() + number.len() + ":.c999v9999999".len());
        let _ = write!(
            ticket,
            "{client}:{number}.c{}v{}",
            cover.cache_length, cover.volume_number
        );
        ticket
    }
}

/// Returns the ticket that a hold of `ticket` has once it is kept.
pub fn kept_ticket(ticket: &str) -> String {
    ticket.replace(':', KEPT_MARKER)
}

/// What a ticket says about its attempt.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct TicketTags {
    /// Written as a leading zero. The waiter keeps its position during a short disconnect.
    pub is_fair: bool,
    /// Replaces the task ID.
    pub label: Option<Arc<str>>,
    /// Replaces the task ID too.
    pub is_for_cache: bool,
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
        let ticket = TicketId::parse(ticket);
        Self {
            is_fair: ticket.is_fair(),
            label: ticket.label().map(Arc::from),
            is_for_cache: ticket.is_for_cache(),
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
        let Self {
            is_fair,
            label,
            is_for_cache,
        } = self;
        id.push_str(client_id);
        id.push_str(if *is_fair { ":0" } else { ":" });
        id.push_str(itoa::Buffer::new().format(sequence));
        let suffix = match (label.as_deref(), alphabet) {
            (None, _) if *is_for_cache => id.write_str(".c"),
            (None, _) => current_task().map_or(Ok(()), |task| write!(id, ".{task}")),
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

tokio::task_local! {
    /// The task that has spawned the running work, and waits for it.
    static CALLER: Option<task::Id>;
}

fn current_task() -> Option<task::Id> {
    CALLER.try_with(|id| *id).unwrap_or_else(|_| task::try_id())
}

/// Makes the tickets of `work` name this task, even if it is spawned, so that `ls` sees its deadlocks.
pub fn as_current_task<F: Future>(work: F) -> impl Future<Output = F::Output> {
    CALLER.scope(current_task(), work)
}

pub fn ticket_number(ticket: &str) -> Option<u64> {
    TicketId::parse(ticket).number()
}

fn decode_label(text: &str) -> Option<String> {
    let bytes = match text.strip_prefix('.') {
        Some(digits) => digits
            .as_bytes()
            .chunks(3)
            .map(|byte| str::from_utf8(byte).ok()?.parse().ok())
            .collect::<Option<_>>()?,
        None => URL_SAFE_NO_PAD.decode(text).ok()?,
    };
    let label = String::from_utf8(bytes).ok()?;
    (1..=MAX_LABEL_BYTES).contains(&label.len()).then_some(label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_ends_at_the_colon() {
        let ticket = TicketId::parse("web.eu-3-1f:017.4");
        assert_eq!(ticket.client.as_str(), "web.eu-3-1f");
        assert_eq!(ticket.client.name(), "web.eu-3");
        assert_eq!(ticket.client.random_digits(), Some("1f"));
        assert_eq!((ticket.number(), ticket.task()), (Some(17), Some(4)));
        assert!(ticket.is_fair() && !ticket.is_kept());
    }

    #[test]
    fn kept_ticket_keeps_its_other_parts() {
        let kept = kept_ticket("web-1f:17..YQ");
        assert_eq!(kept, "web-1f/kept:17..YQ");
        let kept = TicketId::parse(&kept);
        assert!(kept.is_kept() && !kept.is_fair());
        assert_eq!(kept.client.name(), "web");
        assert_eq!((kept.label().as_deref(), kept.task()), (Some("a"), None));

        assert_eq!(PAUSE_TICKET, "paused/kept:0");
        let pause = TicketId::parse(PAUSE_TICKET);
        assert!(pause.is_kept() && !pause.is_fair());
    }

    #[test]
    fn tags_are_read_as_they_were_written() {
        for alphabet in [TicketAlphabet::Base64, TicketAlphabet::Digits] {
            for (is_fair, label) in [(false, None), (true, Some("a/kept:1..c1v2".into()))] {
                let (tags, mut ticket) = (
                    TicketTags {
                        is_fair,
                        label,
                        is_for_cache: false,
                    },
                    String::new(),
                );
                tags.write_ticket("a..b-1f", 17, alphabet, &mut ticket);
                assert_eq!(TicketTags::of(&ticket), tags, "{ticket}");
                let parsed = TicketId::parse(&ticket);
                assert_eq!((parsed.number(), parsed.cover()), (Some(17), None));
                assert!(!parsed.is_kept(), "{ticket}");
            }
        }
    }

    #[test]
    fn text_without_a_colon_is_only_a_client() {
        for text in ["694d7a", "0123", "a/kept", ""] {
            let ticket = TicketId::parse(text);
            assert_eq!((ticket.client.as_str(), ticket.number()), (text, None));
            assert!(!ticket.is_numbered() && !ticket.is_fair() && !ticket.is_kept());
        }
    }
}
