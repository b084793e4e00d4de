//! The core's source of randomness, which the caller supplies.

use std::{convert::Infallible, sync::Arc};

use hpke::rand_core::{TryCryptoRng, TryRng};

/// A cryptographically secure random number generator.
pub(crate) type RandomSource = Arc<dyn Fn() -> u128 + Send + Sync>;

pub(super) fn random_bytes(rng: &RandomSource) -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes.chunks_mut(16).for_each(|chunk| chunk.copy_from_slice(&rng().to_be_bytes()));
    bytes
}

/// The core's generator, as HPKE takes it.
pub(super) struct CoreRandom<'a>(pub(super) &'a RandomSource);

impl TryRng for CoreRandom<'_> {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(self.0() as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(self.0() as u64)
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        for chunk in bytes.chunks_mut(16) {
            chunk.copy_from_slice(&self.0().to_be_bytes()[..chunk.len()]);
        }
        Ok(())
    }
}

impl TryCryptoRng for CoreRandom<'_> {}
