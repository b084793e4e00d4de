//! The queue by which the instances' and connections' tasks notify the world's event loop, in the
//! order of their events.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
};

use emnetchain_common::base::ids::InstanceId;
use tokio::sync::Notify;

/// An event for the world's event loop.
#[derive(Clone, Debug)]
pub(crate) enum Notice {
    /// An instance has exited by itself.
    Ended(InstanceId),
    /// A check has failed, which ends the run.
    Failure,
    /// Bytes have arrived at the client of this connection.
    Received(u64, Vec<u8>),
    /// A client finds this connection closed or broken.
    Closed(u64),
}

/// A queue of notices. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Mailbox(Arc<(Mutex<VecDeque<Notice>>, Notify)>);

impl Mailbox {
    pub(crate) fn send(&self, notice: Notice) {
        self.0.0.lock().unwrap().push_back(notice);
        self.0.1.notify_one();
    }

    pub(crate) fn take(&self) -> Option<Notice> {
        self.0.0.lock().unwrap().pop_front()
    }

    /// Waits until a notice is sent.
    pub(crate) async fn wait(&self) {
        self.0.1.notified().await;
    }
}
