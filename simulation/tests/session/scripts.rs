//! The arguments and messages of the scripts, as the Redis backend encodes them.

use std::mem::take;

use simulation::database::Message;
use simulation::server::Server;

use crate::encode::{self, Item};
use crate::protocol::{Claim, Event, Request, Strings, codec, ticket_number};

pub const INSPECT_SCRIPT: &str = include_str!("../../../lua/inspect.v2.lua");
pub const FENCED_SCRIPT: &str = include_str!("../../../lua/fenced.v4.lua");

/// Stands for the plain command. Call it with [`ScriptCall::inspect`].
pub const QUEUE_PTTL_SCRIPT: &str = "return redis.call('PTTL', KEYS[2])";

/// The same, for [`ScriptCall::receipt`].
pub const HGETALL_SCRIPT: &str = "return redis.call('HGETALL', KEYS[1])";

#[derive(Clone)]
pub struct ScriptCall {
    pub keys: Vec<String>,
    pub argv: Vec<String>,
}

impl ScriptCall {
    /// Each request comes with the name of its operation.
    pub fn lock<'a>(requests: impl IntoIterator<Item = (&'static str, &'a Request)>) -> Self {
        let (mut keys, mut items) = (Vec::new(), Vec::new());
        for (operation, request) in requests {
            keys.extend(lock_keys(&request.lock));
            items.push(Item {
                operation,
                request,
                token_floor: request
                    .since
                    .map(u64::cast_signed)
                    .unwrap_or(codec::encode_token_hint(request.token_hint)),
            });
        }
        let with_receipt = items.iter().filter(|item| item.operation == "finish");
        keys.extend(with_receipt.map(|item| receipt_key(item.request)));
        let mut argv = Strings::default();
        encode::write_arguments(items, &mut argv);
        let argv = argv.to_vec();
        Self { keys, argv }
    }

    pub fn reclaim(claim: &Claim) -> Self {
        let mut argv = Strings::default();
        encode::write_reclaim(&claim.request, claim.token, claim.age, &mut argv);
        Self {
            keys: lock_keys(&claim.request.lock).into(),
            argv: argv.to_vec(),
        }
    }

    pub fn receipt(request: &Request) -> Self {
        Self {
            keys: vec![receipt_key(request)],
            argv: Vec::new(),
        }
    }

    pub fn inspect(name: &str) -> Self {
        Self {
            keys: lock_keys(name).into(),
            argv: Vec::new(),
        }
    }

    pub fn inspect_holders(name: &str) -> Self {
        let mut call = Self::inspect(name);
        call.keys.truncate(1);
        call
    }

    pub fn fenced(name: &str, argv: &[&str]) -> Self {
        Self {
            keys: vec![format!("{{{name}}}:fenced")],
            argv: argv.iter().map(|it| it.to_string()).collect(),
        }
    }
}

fn lock_keys(name: &str) -> [String; 2] {
    [format!("{{{name}}}"), format!("{{{name}}}:queue")]
}

fn receipt_key(request: &Request) -> String {
    let (client, _) = request.ticket.split_once(':').unwrap();
    format!("{{{}}}:done:{client}", request.lock)
}

/// Returns what the last script published, in an order that is the same in every run.
pub fn take_messages(server: &mut Server) -> Vec<Message> {
    // Lua's table order depends on the tickets, which contain the real time.
    let mut messages = take(&mut server.db.published);
    messages.sort_by_cached_key(|it| {
        let ticket = it.payload.split(' ').nth(1).and_then(ticket_number);
        (it.channel.clone(), ticket)
    });
    messages
}

pub fn decode_event(payload: &str) -> Event {
    let lock_name = |key: &str| Some(key.trim_matches(['{', '}']).to_owned());
    codec::decode_event(payload, lock_name).expect(payload)
}
