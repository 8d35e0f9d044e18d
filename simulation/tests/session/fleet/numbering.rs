//! Gives the server ticket numbers that are the same in every run.
//!
//! A client takes a ticket's number from the real clock, and the script samples requests by it.

use std::collections::HashMap;

use super::CLIENT_PREFIX;
use crate::protocol::TicketId;

/// Like a real number, it has 16 digits.
const FIRST_ALIAS: u64 = 1_000_000_000_000_000;

#[derive(Default)]
pub struct Numbering {
    /// By the client's index and the real number. Two clients may choose the same number.
    aliases: HashMap<(u64, u64), u64>,
    originals: Vec<u64>,
}

impl Numbering {
    /// Numbers the tickets in `text` in the order in which the server first sees them.
    pub fn replace(&mut self, text: &mut String) {
        renumber(text, |client, number| {
            *self.aliases.entry((client, number)).or_insert_with(|| {
                self.originals.push(number);
                FIRST_ALIAS + self.originals.len() as u64 - 1
            })
        });
    }

    pub fn restore(&self, text: &mut String) {
        renumber(text, |_, alias| {
            self.originals[(alias - FIRST_ALIAS) as usize]
        });
    }
}

fn renumber(text: &mut String, mut new_number: impl FnMut(u64, u64) -> u64) {
    if !text.contains(CLIENT_PREFIX) {
        return;
    }
    let mut renumber_ticket = |word: &str| {
        let ticket = TicketId::parse(word.strip_prefix(CLIENT_PREFIX)?);
        let client = ticket.client.name().parse().ok()?;
        let number = ticket.number().filter(|number| *number >= FIRST_ALIAS)?;
        Some(word.replacen(
            &number.to_string(),
            &new_number(client, number).to_string(),
            1,
        ))
    };
    let words = text
        .split(' ')
        .map(|word| renumber_ticket(word).unwrap_or_else(|| word.to_owned()));
    *text = words.collect::<Vec<_>>().join(" ");
}
