//! Memory tests: the heap that the registry uses per entry, and the budgets and limits in `deploy/`
//! that are based on it. The tests count allocations, so the machine's load does not affect them.

#[path = "../../../benches/service/rooms/driver.rs"]
#[allow(dead_code, reason = "the benchmark uses the rest")]
mod driver;
mod heap;
mod sizing;

pub(crate) use self::sizing::budget;

use emnetchain_fuzz::memory as allocator;

#[global_allocator]
static ALLOCATOR: allocator::CountingAllocator = allocator::CountingAllocator;
