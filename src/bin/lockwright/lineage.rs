//! Owner IDs that link a nested `run` to the runs that wait for it.
//!
//! The enclosing run holds its locks under another owner and in another process, so nothing else
//! in the backend shows that it is blocked. The ID is `<random>~<fingerprint>~<fingerprint>…`. It
//! has only fingerprints, because an ancestor's ID would allow re-entering its locks.

use std::fmt::Write;

use lockwright::Owner;

const SEPARATOR: char = '~';

/// Bounds the length of an ID. Older ancestors are found through the IDs of the nearer ones.
const MAX_NAMED_ANCESTORS: usize = 4;

/// Creates a unique owner. `ancestors` starts with the outermost, and may have repetitions.
pub fn new_owner_below(ancestors: &[Owner]) -> Owner {
    let mut fingerprints = Vec::new();
    for ancestor in ancestors.iter().map(fingerprint) {
        if !fingerprints.contains(&ancestor) {
            fingerprints.push(ancestor);
        }
    }
    let mut id = Owner::new().to_string();
    for ancestor in fingerprints.iter().rev().take(MAX_NAMED_ANCESTORS) {
        write!(id, "{SEPARATOR}{ancestor:016x}").expect("writing to a string cannot fail");
    }
    id.into()
}

/// Returns the fingerprints of the ancestors that `owner` names.
pub fn ancestors(owner: &Owner) -> Vec<u64> {
    let id = owner.to_string();
    let fields = id.split(SEPARATOR).skip(1);
    fields.flat_map(|it| u64::from_str_radix(it, 16)).collect()
}

/// FNV-1a, which unlike the standard library's hash is the same in every release.
pub fn fingerprint(owner: &Owner) -> u64 {
    let mix = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    owner.to_string().bytes().fold(0xcbf2_9ce4_8422_2325, mix)
}
