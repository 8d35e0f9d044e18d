//! What a backend reports about its server's version, durability settings and permissions.

/// The result of one check, which `lockwright doctor` prints. The text names the setting, its
/// value and, unless the check passed, the remedy.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(dead_code, reason = "used only by the CLI")]
pub enum Check {
    /// Nothing needs to change.
    Passed(String),
    /// Locks work, with a risk or a cost that the operator may have accepted.
    Warning(String),
    /// Locks do not work, or are unsafe.
    Failed(String),
}
