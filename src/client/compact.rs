//! Collections that keep a web page's download small. The standard library's sort and its
//! `BTreeMap` each add about a kilobyte for every type that they are used with.

use std::collections::BTreeMap;

/// A map whose code is shared by all such maps with keys of the same size.
pub(crate) type BoxMap<K, V> = BTreeMap<K, Box<V>>;

/// Sorts a short list, and keeps the order of equal items. The time is quadratic in the length.
pub(crate) fn sort_short<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    for end in 1..items.len() {
        let mut at = end;
        while at > 0 && key(&items[at]) < key(&items[at - 1]) {
            items.swap(at, at - 1);
            at -= 1;
        }
    }
}

/// Like `collect`, which would sort the pairs first.
pub(crate) fn collect_map<K: Ord, V>(pairs: impl IntoIterator<Item = (K, V)>) -> BTreeMap<K, V> {
    let mut map = BTreeMap::new();
    map.extend(pairs);
    map
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sort_is_stable() {
        let mut items = [(2, 'a'), (1, 'b'), (2, 'c'), (0, 'd'), (1, 'e')];
        sort_short(&mut items, |it| it.0);
        assert_eq!(items, [(0, 'd'), (1, 'b'), (1, 'e'), (2, 'a'), (2, 'c')]);
    }
}
