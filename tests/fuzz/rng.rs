//! A seeded random number generator, so that a failing test can be replayed.

/// A small pseudorandom generator (splitmix64). The same seed always gives the same numbers.
#[derive(Clone, Debug)]
pub struct TestRng(u64);

impl TestRng {
    /// Uses the seed in `EMNETCHAIN_TEST_SEED`, or else a fixed seed, and prints it.
    #[expect(clippy::new_without_default, reason = "it prints a seed")]
    pub fn new() -> Self {
        let seed = Self::seed();
        eprintln!("EMNETCHAIN_TEST_SEED={seed}");
        Self(seed)
    }

    /// Uses this seed without printing it.
    pub fn from_seed(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the seed in `EMNETCHAIN_TEST_SEED`, if that is set.
    pub fn given_seed() -> Option<u64> {
        let text = std::env::var("EMNETCHAIN_TEST_SEED").ok()?;
        Some(text.parse().expect("a number"))
    }

    /// Returns the given seed, or else a fixed seed, so that every run checks the same cases.
    pub fn seed() -> u64 {
        Self::given_seed().unwrap_or(20_261_122)
    }

    /// Returns the next 64 random bits.
    #[expect(clippy::should_implement_trait, reason = "the sequence has no end")]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = self.0;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        word ^ (word >> 31)
    }

    /// Returns a number in `0..end`.
    pub fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.next() % end as u64).expect("below a usize")
    }

    /// As [`Self::below`], for a `u64`. Returns 0 if `end` is 0.
    pub fn under(&mut self, end: u64) -> u64 {
        self.next() % end.max(1)
    }

    /// True in half of all cases.
    pub fn coin(&mut self) -> bool {
        self.under(2) == 0
    }

    /// Returns a number in `first..=last`.
    pub fn between(&mut self, first: u64, last: u64) -> u64 {
        first + self.next() % (last - first + 1)
    }

    /// Returns true with a probability of `of` percent.
    pub fn percent(&mut self, of: u64) -> bool {
        self.next() % 100 < of
    }

    /// Returns a random element. Panics if there is none.
    pub fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())].clone()
    }

    /// Returns a random element, or `None` if there is none.
    pub fn pick_any<T: Clone>(&mut self, from: &[T]) -> Option<T> {
        (!from.is_empty()).then(|| self.pick(from))
    }

    /// Returns a new generator that is seeded from this generator.
    pub fn fork(&mut self) -> Self {
        Self(self.next())
    }

    /// Shuffles the items in place.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for end in (1..items.len()).rev() {
            items.swap(end, self.below(end + 1));
        }
    }

    /// Returns a shuffled copy of the items.
    pub fn shuffled<T: Clone>(&mut self, items: &[T]) -> Vec<T> {
        let mut items = items.to_vec();
        self.shuffle(&mut items);
        items
    }
}
