//! The sizes of the tables that fill up as members come and go.
//!
//! A real node needs thousands of visitors to reach these bounds. The simulator switches to a
//! handful of entries, so that an ordinary history crosses them too.

/// The most entries of a table.
#[derive(Clone, Copy, Debug)]
pub(super) struct TableBound {
    real: usize,
    #[cfg_attr(not(test), expect(dead_code, reason = "only the simulator shrinks tables"))]
    small: usize,
}

impl TableBound {
    pub(super) const fn new(real: usize, small: usize) -> Self {
        Self { real, small }
    }

    pub(super) fn get(self) -> usize {
        #[cfg(test)]
        if IS_SMALL.get() {
            return self.small;
        }
        self.real
    }
}

#[cfg(test)]
thread_local! {
    /// Whether all nodes on this thread have small tables.
    pub(super) static IS_SMALL: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}
