//! The pub/sub definitions that both drivers share.

pub struct Message {
    pub channel: String,
    pub payload: String,
    /// Its server may no longer be the primary. The connection sets this.
    pub is_unconfirmed: bool,
}

impl Message {
    pub fn new(channel: String, payload: String) -> Self {
        Self {
            channel,
            payload,
            is_unconfirmed: false,
        }
    }
}

/// Returns the command that subscribes to `channels`, which are patterns if they end in `*`.
pub fn subscribe_command(channels: &[&str]) -> &'static str {
    if channels.iter().any(|channel| channel.ends_with('*')) {
        "PSUBSCRIBE"
    } else {
        "SUBSCRIBE"
    }
}
