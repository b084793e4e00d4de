//! BLAKE3 of several inputs at once.
//!
//! BLAKE3 splits its input into leaves of 1 KiB, and hashes one leaf in each SIMD lane. An input of
//! a few leaves would leave most lanes empty, so the leaves of several inputs share the lanes here.

use blake3::{
    CHUNK_LEN as LEAF_BYTES, Hasher, IncrementCounter, OUT_LEN,
    hazmat::{ChainingValue, HasherExt as _, Mode, merge_subtrees_non_root, merge_subtrees_root},
    platform::Platform,
};

/// The number of inputs that fill the lanes of AVX2.
pub(super) const LANES: usize = 8;

/// The key of unkeyed hashing, and the flags of a leaf's first and last block, from BLAKE3's
/// specification.
const IV: [u32; 8] = [
    0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a, 0x510e527f, 0x9b05688c, 0x1f83d9ab, 0x5be0cd19,
];
const LEAF_START: u8 = 1;
const LEAF_END: u8 = 2;

/// Appends the hash of each input to `hashes`.
pub(super) fn hash_each(inputs: &[&[u8]], hashes: &mut Vec<[u8; OUT_LEN]>) {
    let platform = Platform::detect();
    // A single leaf has no tree, and a long input fills the lanes by itself.
    let shares_lanes = |input: &&[u8]| (LEAF_BYTES + 1..LANES * LEAF_BYTES).contains(&input.len());
    if platform.simd_degree() == 1 || inputs.len() != LANES || !inputs.iter().all(shares_lanes) {
        return hashes.extend(inputs.iter().map(|input| *blake3::hash(input).as_bytes()));
    }
    let shared = inputs.iter().map(|input| input.len() / LEAF_BYTES).min().unwrap_or(0);
    let mut values = [[ChainingValue::default(); LANES]; LANES];
    for (index, values) in values[..shared].iter_mut().enumerate() {
        let leaves: [&[u8; LEAF_BYTES]; LANES] =
            std::array::from_fn(|lane| &inputs[lane].as_chunks().0[index]);
        let (counter, out) = (index as u64, values.as_flattened_mut());
        let same_counter = IncrementCounter::No;
        platform.hash_many(&leaves, &IV, counter, same_counter, 0, LEAF_START, LEAF_END, out);
    }
    for (lane, input) in inputs.iter().enumerate() {
        let mut leaves = values.map(|values| values[lane]);
        for (index, leaf) in input.chunks(LEAF_BYTES).enumerate().skip(shared) {
            let offset = (index * LEAF_BYTES) as u64;
            leaves[index] = Hasher::new().set_input_offset(offset).update(leaf).finalize_non_root();
        }
        let [left, right] = subtrees(&leaves[..input.len().div_ceil(LEAF_BYTES)]);
        hashes.push(merge_subtrees_root(&left, &right, Mode::Hash).into());
    }
}

/// Returns the values of the two subtrees over at least two leaves. The left subtree is complete.
fn subtrees(leaves: &[ChainingValue]) -> [ChainingValue; 2] {
    let (left, right) = leaves.split_at(leaves.len().next_power_of_two() / 2);
    [left, right].map(|leaves| {
        if let [leaf] = leaves {
            return *leaf;
        }
        let [left, right] = subtrees(leaves);
        merge_subtrees_non_root(&left, &right, Mode::Hash)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inputs_that_are_hashed_together_get_their_own_hashes() {
        let bytes = Vec::from_iter((0..20_000).map(|at| (at % 251) as u8));
        let lengths = (1..=LANES * LEAF_BYTES / 512).flat_map(|it| it * 512 - 1..=it * 512 + 1);
        for length in lengths.chain([0]) {
            for (count, growth) in [(1, 0), (LANES - 1, 0), (LANES, 0), (LANES, 1), (LANES, 700)] {
                let input = |lane| &bytes[lane..][..length + lane * growth];
                let (inputs, mut hashes) = (Vec::from_iter((0..count).map(input)), Vec::new());
                hash_each(&inputs, &mut hashes);
                let expected = inputs.iter().map(|input| *blake3::hash(input).as_bytes());
                assert!(expected.eq(hashes), "{count} inputs from {length} bytes by {growth}");
            }
        }
    }
}
