//! Names of earlier releases.

pub use super::{
    ApiMessage as Sentence, EventLogStats as Remembered, HistoryEvent as Told, JoinPolicy as Terms,
    Label as Word, LastSent as LastWord, NewJoinPolicy as NewTerms, PendingRequest as Ask,
};
