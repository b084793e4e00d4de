//! Names of earlier releases.

pub use super::{
    HistoryEvent as Told, JoinPolicy as Terms, Label as Word, LastSent as LastWord,
    PendingRequest as Ask,
};
