//! Memory: the heap that the registry takes for each entry, and the budgets and bounds of
//! `deploy/` that rest on it. Allocations are counted, so no figure depends on the machine's load.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../../../src/fuzz/memory.rs"]
#[allow(dead_code, reason = "the fuzz targets use the rest")]
mod allocator;
#[path = "../../../benches/service/rooms/driver.rs"]
#[allow(dead_code, reason = "the benchmark uses the rest")]
mod driver;
mod heap;
mod sizing;
