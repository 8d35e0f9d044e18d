//! A stable sort that adds little code per caller.
//!
//! That of the standard library is compiled anew for each closure, at several kilobytes. This one sorts
//! indices, so all callers share one copy. It costs three allocations, which a hot path should avoid.

use std::cmp::Ordering;

/// Like `slice::sort_by_cached_key`.
pub(crate) fn sort_by_key<T, K: Ord>(items: &mut Vec<T>, key: impl FnMut(&T) -> K) {
    if items.len() < 2 {
        return;
    }
    let keys = Vec::from_iter(items.iter().map(key));
    let order = sorted_indices(keys.len(), &|left, right| keys[left].cmp(&keys[right]));
    let mut unsorted = Vec::from_iter(items.drain(..).map(Some));
    for index in order {
        items.extend(unsorted[index].take());
    }
}

#[inline(never)]
fn sorted_indices(count: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indices = Vec::from_iter(0..count);
    indices.sort_by(|left, right| compare(*left, *right));
    indices
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_is_that_of_a_stable_sort() {
        for count in [0, 1, 2, 100] {
            let mut items = Vec::from_iter((0..count).rev());
            let mut expected = items.clone();
            sort_by_key(&mut items, |it| it % 7);
            expected.sort_by_key(|it| it % 7);
            assert_eq!(items, expected);
        }
    }
}
