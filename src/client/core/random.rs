//! The core's source of randomness, which the caller supplies.

use std::sync::Arc;

/// A cryptographically secure random number generator.
pub(crate) type RandomSource = Arc<dyn Fn() -> u128 + Send + Sync>;

pub(super) fn random_bytes(rng: &RandomSource) -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes.chunks_mut(16).for_each(|chunk| chunk.copy_from_slice(&rng().to_be_bytes()));
    bytes
}
