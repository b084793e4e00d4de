//! Tools for randomised tests: a seeded generator, a mutation fuzzer, and random histories with
//! their oracle. This crate does not depend on the product, so every crate's unit tests can use it.
//!
//! The fuzzer's targets live beside the parsers: `cargo test --lib fuzz`.
//!
//! A target has a corpus of valid inputs and a dictionary. Each case mutates one input (bit flips,
//! truncation, splices, repeats, lengths, dictionary words), and the target must neither panic nor
//! exceed its memory bound. A failure prints the input, the case's seed and the command that
//! repeats it. `EMNETCHAIN_FUZZ_CASES` sets the number of cases; the default takes a few seconds.

#![allow(missing_docs, missing_debug_implementations, reason = "only tests use this crate")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(clippy::print_stderr, reason = "a seed must be told before its test fails")]

pub mod guarantees;
pub mod memory;
mod rng;

use std::{
    fs,
    path::Path,
    pin::Pin,
    task::{Context, Poll},
};

pub use rng::TestRng;
use tokio::io::{AsyncRead, ReadBuf};

/// A fuzz target: the corpus, dictionary and limits for one parser of untrusted input.
pub struct Target {
    name: &'static str,
    corpus: Vec<Vec<u8>>,
    words: Vec<Vec<u8>>,
    /// The maximum length of an input, in bytes.
    input_max: usize,
    /// Bytes that a case may have allocated at one time.
    memory_max: usize,
}

impl Target {
    /// Creates a target whose corpus is the files in `tests/fuzz/corpus/NAME`. A file named `words`
    /// is the dictionary instead, with one word per line.
    pub fn new(name: &'static str, memory_max: usize) -> Self {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(name);
        let (mut corpus, mut words) = (Vec::new(), Vec::new());
        let mut paths: Vec<_> = fs::read_dir(folder)
            .map_or_default(|files| files.map(|file| file.unwrap().path()).collect());
        paths.sort();
        for path in paths {
            let bytes = fs::read(&path).unwrap();
            if path.file_name().is_some_and(|name| name == "words") {
                words.extend(bytes.split(|byte| *byte == b'\n').map(<[u8]>::to_vec));
            } else {
                corpus.push(bytes);
            }
        }
        Self { name, corpus, words, input_max: 8 * 1024, memory_max }
    }

    /// Adds valid inputs.
    pub fn with(mut self, inputs: impl IntoIterator<Item = Vec<u8>>) -> Self {
        self.corpus.extend(inputs);
        self
    }

    /// Sets how long an input may become.
    pub fn inputs_below(mut self, input_max: usize) -> Self {
        self.input_max = input_max;
        self
    }

    /// Runs `cases` cases by default. `one` parses an input, and returns whether it was valid.
    pub fn run(&self, cases: u64, mut one: impl FnMut(&[u8], &mut TestRng) -> bool) {
        let cases = match std::env::var("EMNETCHAIN_FUZZ_CASES") {
            Ok(text) => text.parse().expect("a number"),
            Err(_) => cases,
        };
        let seed = TestRng::seed();
        memory::assert_is_counting();
        #[expect(clippy::disallowed_methods, reason = "the duration is only printed")]
        let begun = std::time::Instant::now();
        let (mut taken, mut memory) = (0_u64, 0);
        for number in 0..cases {
            let seed = seed.wrapping_add(number);
            let mut chance = TestRng::from_seed(seed);
            let case = Case { name: self.name, seed, input: self.input(&mut chance) };
            let (valid, peak) = memory::peak_of(|| one(&case.input, &mut chance));
            assert!(peak <= self.memory_max, "{peak} bytes of memory, of {}", self.memory_max);
            taken += u64::from(valid);
            memory = memory.max(peak);
        }
        let seconds = begun.elapsed().as_secs_f64();
        eprintln!(
            "fuzz {}: {cases} inputs from EMNETCHAIN_TEST_SEED={seed} in {seconds:.1} s, {taken} \
             taken, at most {memory} bytes of memory",
            self.name
        );
        assert!(cases < 1000 || (taken > 0 && taken < cases), "{taken} inputs were taken as valid");
    }

    fn input(&self, chance: &mut TestRng) -> Vec<u8> {
        match chance.below(32) {
            0 => noise(chance, 64),
            1 => self.of_corpus(chance).to_vec(),
            _ => {
                let mut input = self.of_corpus(chance).to_vec();
                let most = 1 + chance.below(8);
                for _ in 0..=chance.below(most) {
                    self.change(&mut input, chance);
                }
                input.truncate(self.input_max);
                input
            }
        }
    }

    fn of_corpus(&self, chance: &mut TestRng) -> &[u8] {
        &self.corpus[chance.below(self.corpus.len())]
    }

    /// Applies one random mutation to an input.
    pub fn change(&self, input: &mut Vec<u8>, chance: &mut TestRng) {
        let at = chance.below(input.len() + 1);
        let reach = 1 << chance.below(12);
        let end = at + chance.below(1 + reach.min(input.len() - at));
        match chance.below(10) {
            0 | 1 if at < input.len() => input[at] ^= 1 << chance.below(8),
            2 if at < input.len() => input[at] = chance.next().to_le_bytes()[0],
            3 => drop(input.drain(at..end)),
            4 => input.truncate(at),
            5 => {
                let piece = input[at..end].to_vec();
                let most = 1 << chance.below(10);
                let times = 1 + chance.below(most);
                let room = self.input_max.saturating_sub(input.len()) / piece.len().max(1);
                let copies = piece.repeat(times.min(room));
                drop(input.splice(at..at, copies));
            }
            6 => {
                let other = self.of_corpus(chance);
                let from = chance.below(other.len() + 1);
                let to = from + chance.below(other.len() - from + 1);
                drop(input.splice(at..end, other[from..to].iter().copied()));
            }
            7 => {
                let number = edge(chance).to_le_bytes();
                let mut number = number[..1 << chance.below(4)].to_vec();
                if chance.percent(50) {
                    number.reverse();
                }
                let end = (at + number.len()).min(input.len());
                drop(input.splice(at..end, number));
            }
            _ if self.words.is_empty() => drop(input.splice(at..end, noise(chance, 8))),
            place => {
                let word = chance.pick(&self.words);
                let end = if place == 8 { at } else { end };
                drop(input.splice(at..end, word));
            }
        }
    }
}

/// Returns a number near zero or near the boundary of an integer type.
fn edge(chance: &mut TestRng) -> u64 {
    let base: u64 = chance.pick(&[0, 1 << 7, 1 << 8, 1 << 15, 1 << 16, 1 << 31, 1 << 32, 1 << 63]);
    base.wrapping_add(chance.next() % 4).wrapping_sub(chance.next() % 4)
}

fn noise(chance: &mut TestRng, most: usize) -> Vec<u8> {
    (0..chance.below(most + 1)).map(|_| chance.next().to_le_bytes()[0]).collect()
}

/// A fuzz case. If the case panics, dropping this prints its input and the command to replay it.
struct Case {
    name: &'static str,
    seed: u64,
    input: Vec<u8>,
}

impl Drop for Case {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let Self { name, seed, input } = self;
            // The test harness names each thread after its test.
            let thread = std::thread::current();
            let test = thread.name().unwrap_or("fuzz");
            eprintln!(
                "fuzz {name} fails on {} bytes: {}\nrepeat with\n  EMNETCHAIN_TEST_SEED={seed} \
                 EMNETCHAIN_FUZZ_CASES=1 cargo test --lib {test} -- --include-ignored",
                input.len(),
                input.escape_ascii()
            );
        }
    }
}

/// Splits bytes at a few random positions.
pub fn pieces<'a>(bytes: &'a [u8], chance: &mut TestRng) -> Vec<&'a [u8]> {
    let (mut rest, mut pieces) = (bytes, Vec::new());
    let most = 1 + bytes.len() / (1 + chance.below(8));
    while !rest.is_empty() && pieces.len() < 100 {
        let (piece, behind) = rest.split_at(chance.below(most + 1).min(rest.len()));
        pieces.push(piece);
        rest = behind;
    }
    pieces.push(rest);
    pieces
}

/// A stream that yields its bytes in random pieces, one per read, and then ends. It never blocks.
#[derive(Debug)]
pub struct Arriving<'a>(std::vec::IntoIter<&'a [u8]>, &'a [u8]);

impl<'a> Arriving<'a> {
    pub fn new(bytes: &'a [u8], chance: &mut TestRng) -> Self {
        Self(pieces(bytes, chance).into_iter(), &[])
    }
}

impl AsyncRead for Arriving<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        while self.1.is_empty() {
            let Some(next) = self.0.next() else { return Poll::Ready(Ok(())) };
            self.1 = next;
        }
        let (taken, rest) = self.1.split_at(self.1.len().min(buffer.remaining()));
        buffer.put_slice(taken);
        self.1 = rest;
        Poll::Ready(Ok(()))
    }
}
