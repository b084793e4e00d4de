//! Memory tests: the heap that the registry uses per entry, and the budgets and limits in `deploy/`
//! that are based on it. The tests count allocations, so the machine's load does not affect them.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../../../src/fuzz/memory.rs"]
#[allow(dead_code, reason = "the fuzz targets use the rest")]
mod allocator;
#[path = "../../../benches/service/rooms/driver.rs"]
#[allow(dead_code, reason = "the benchmark uses the rest")]
mod driver;
mod heap;
mod sizing;
