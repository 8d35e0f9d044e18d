//! An in-memory model of the Redis commands that the scripts use, with a manual clock.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub(crate) const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// Returns whether a server can refuse this command for lack of memory.
pub fn allocates(command: &str) -> bool {
    matches!(command, "HSET" | "LINSERT" | "RPUSH")
}

/// All of a server's data, as a snapshot has it.
pub type Keys = BTreeMap<String, Entry>;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Database {
    /// The server time, in microseconds since the Unix epoch.
    pub now_us: i64,
    /// Models `maxmemory`: commands that allocate fail unless the script has already written.
    pub is_full: bool,
    /// Models Dragonfly, which checks its memory before every command: only this many more may
    /// allocate.
    pub allocations_left: Option<usize>,
    /// Whether `HGETALL` keeps the order of insertion, as Redis does only for a small hash.
    pub has_ordered_hashes: bool,
    /// Models Dragonfly, whose `TIME` has integers where that of Redis has strings.
    pub has_integer_time: bool,
    /// Channels that have a subscriber.
    pub subscriptions: BTreeSet<String>,
    /// Further channels, each with its number of subscribers.
    pub subscriber_counts: BTreeMap<String, usize>,
    pub keys: Keys,
    /// Messages published by the most recent script.
    pub published: Vec<Message>,
    /// Commands executed by the most recent script.
    pub commands: Vec<Vec<String>>,
    /// Those among them that used a key which the script had emptied. They fail on a cluster while
    /// the key's slot migrates.
    pub commands_on_emptied_keys: Vec<Vec<String>>,
    /// How many hash fields and list items those commands returned.
    pub fields_read: usize,
    emptied_keys: BTreeSet<String>,
    script_has_written: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Message {
    pub channel: String,
    pub payload: String,
}

/// The value of a key: a hash or a list.
#[derive(Clone, Debug, Default)]
pub struct Entry {
    /// Hash fields and values, in insertion order.
    pub fields: Vec<(String, String)>,
    pub items: VecDeque<String>,
    pub expires_at_ms: Option<i64>,
}

/// Ignores the order of the fields.
impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        (&self.items, self.expires_at_ms) == (&other.items, other.expires_at_ms)
            && BTreeSet::from_iter(&self.fields) == BTreeSet::from_iter(&other.fields)
    }
}

pub(crate) enum Reply {
    Nil,
    Integer(i64),
    Bulk(String),
    Array(Vec<Reply>),
}

impl Reply {
    fn count(count: usize) -> Self {
        Self::Integer(count as i64)
    }

    fn bulk(value: impl ToString) -> Self {
        Self::Bulk(value.to_string())
    }

    fn array(values: impl IntoIterator<Item = impl ToString>) -> Self {
        Self::Array(values.into_iter().map(Self::bulk).collect())
    }
}

impl Database {
    pub fn all_keys_expire(&self) -> bool {
        self.keys.values().all(|entry| entry.expires_at_ms.is_some())
    }

    pub(crate) fn begin_script(&mut self) {
        self.script_has_written = false;
        self.published.clear();
        self.commands.clear();
        self.commands_on_emptied_keys.clear();
        self.fields_read = 0;
        self.emptied_keys.clear();
        let now_ms = self.now_us / 1000;
        self.keys
            .retain(|_, entry| entry.expires_at_ms.is_none_or(|expiry| expiry > now_ms));
    }

    pub(crate) fn execute(&mut self, command: Vec<String>) -> Result<Reply, &'static str> {
        let args: Vec<_> = command.iter().map(String::as_str).collect();
        if command.iter().any(|argument| self.emptied_keys.contains(argument)) {
            self.commands_on_emptied_keys.push(command.clone());
        }
        let reply = match args[..] {
            ["TIME"] => self.time(),
            ["PUBLISH", channel, payload] => {
                self.published.push(Message {
                    channel: channel.to_owned(),
                    payload: payload.to_owned(),
                });
                self.subscriber_count(channel)
            }
            ["PUBSUB", "NUMSUB", channel] => {
                Reply::Array(vec![Reply::bulk(channel), self.subscriber_count(channel)])
            }
            ["EXISTS", ref keys @ ..] => {
                Reply::count(keys.iter().filter(|key| self.keys.contains_key(**key)).count())
            }
            _ => self.execute_on_key(&args)?,
        };
        self.commands.push(command);
        Ok(reply)
    }

    fn time(&self) -> Reply {
        let parts = [self.now_us / 1_000_000, self.now_us % 1_000_000];
        if self.has_integer_time {
            Reply::Array(parts.map(Reply::Integer).into())
        } else {
            Reply::array(parts)
        }
    }

    fn subscriber_count(&self, channel: &str) -> Reply {
        let count = self.subscriber_counts.get(channel).copied();
        Reply::count(count.unwrap_or(self.subscriptions.contains(channel).into()))
    }

    fn execute_on_key(&mut self, args: &[&str]) -> Result<Reply, &'static str> {
        let (name, key) = (args[0], args[1]);
        let allocates = allocates(name);
        if self.is_full && allocates && !self.script_has_written {
            return Err(OUT_OF_MEMORY);
        }
        if let Some(left) = self.allocations_left.as_mut().filter(|_| allocates) {
            *left = left.checked_sub(1).ok_or(OUT_OF_MEMORY)?;
        }
        self.script_has_written |=
            allocates || matches!(name, "HDEL" | "LPOP" | "LREM" | "PERSIST" | "PEXPIRE");

        let entry = self.keys.entry(key.to_owned()).or_default();
        let (existed, now_ms) = (!entry.is_empty(), self.now_us / 1000);
        let mut reply = entry.execute(now_ms, args);
        self.fields_read += match &reply {
            Reply::Array(hash) if name == "HGETALL" => hash.len() / 2,
            Reply::Array(values) => values.len(),
            Reply::Bulk(_) => 1,
            Reply::Nil | Reply::Integer(_) => 0,
        };
        if let Reply::Array(hash) = &mut reply
            && name == "HGETALL"
            && existed
            && !self.has_ordered_hashes
        {
            hash.rotate_left(2 * (now_ms as usize % entry.fields.len()));
        }
        if !entry.is_empty() {
            self.emptied_keys.remove(key);
        } else {
            self.keys.remove(key);
            self.emptied_keys.extend(existed.then(|| key.to_owned()));
        }
        Ok(reply)
    }
}

impl Entry {
    fn is_empty(&self) -> bool {
        self.fields.is_empty() && self.items.is_empty()
    }

    fn field(&mut self, name: &str) -> Option<&mut String> {
        self.fields
            .iter_mut()
            .find_map(|(field, value)| (field == name).then_some(value))
    }

    fn position(&self, item: &str) -> Option<usize> {
        self.items.iter().position(|other| other == item)
    }

    fn execute(&mut self, now_ms: i64, args: &[&str]) -> Reply {
        let field_count = self.fields.len();
        match *args {
            ["PEXPIRE", _, ttl] => {
                self.expires_at_ms = Some(now_ms + ttl.parse::<i64>().expect("an integer TTL"));
                Reply::Integer((!self.is_empty()).into())
            }
            ["HLEN", _] => Reply::Integer(field_count as i64),
            ["PERSIST", _] => Reply::Integer(self.expires_at_ms.take().is_some().into()),
            ["PTTL", _] if self.is_empty() => Reply::Integer(-2),
            ["PTTL", _] => Reply::Integer(self.expires_at_ms.map_or(-1, |expiry| expiry - now_ms)),
            ["HMGET", _, ref names @ ..] => Reply::Array(
                names
                    .iter()
                    .map(|name| self.field(name).map_or(Reply::Nil, Reply::bulk))
                    .collect(),
            ),
            ["HGETALL", _] => {
                Reply::array(self.fields.iter().flat_map(|(name, value)| [name, value]))
            }
            ["HSET", _, ref pairs @ ..] => {
                for pair in pairs.chunks(2) {
                    match self.field(pair[0]) {
                        Some(value) => *value = pair[1].to_owned(),
                        None => self.fields.push((pair[0].to_owned(), pair[1].to_owned())),
                    }
                }
                Reply::count(self.fields.len() - field_count)
            }
            ["HDEL", _, ref names @ ..] => {
                self.fields.retain(|(name, _)| !names.contains(&name.as_str()));
                Reply::count(field_count - self.fields.len())
            }
            ["LINDEX", _, index] => self
                .items
                .get(index.parse().expect("an index from the head"))
                .map_or(Reply::Nil, Reply::bulk),
            ["LRANGE", _, "0", "-1"] => Reply::array(&self.items),
            ["LRANGE", _, "0", "1"] => Reply::array(self.items.iter().take(2)),
            ["LINSERT", _, "BEFORE", follower, item] => {
                let index = self.position(follower).expect("the script has just read it");
                self.items.insert(index, item.to_owned());
                Reply::count(self.items.len())
            }
            ["LPOP", _] => self.items.pop_front().map_or(Reply::Nil, Reply::Bulk),
            ["LPOS", _, item] => self.position(item).map_or(Reply::Nil, Reply::count),
            ["LREM", _, "1", item] => {
                let removed = self.position(item).and_then(|index| self.items.remove(index));
                Reply::Integer(removed.is_some().into())
            }
            ["RPUSH", _, item] => {
                self.items.push_back(item.to_owned());
                Reply::count(self.items.len())
            }
            _ => panic!("the simulated server does not implement {args:?}"),
        }
    }
}
