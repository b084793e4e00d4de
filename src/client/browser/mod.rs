//! A node in a web page: the same driver and core, over WebSockets and data channels. The npm
//! package performs its [`PageAction`]s, and reports [`PageInput`]s.
//!
//! - `directory`: the instances' URLs, and the addresses that stand for them in the core.
//! - `sockets`: the WebSockets of sessions and relays.
//! - `task`: the event loop.

mod directory;
mod io;
mod sockets;
mod task;

use std::{sync::Arc, time::Duration};

use tokio::sync::mpsc;

use self::{directory::InstanceDirectory, task::PageTask};
pub use self::{
    directory::PageUrlError,
    io::{PageAction, PageInput, PageIo},
};
use super::{
    ChainBuilder, JoinFailed, Node,
    driver::{
        SuspendSource,
        node_queue::{NodeEventReceiver, ReaderSignals},
    },
};
use crate::base::clock;
pub use crate::base::room::OverLimit;

/// A smaller step of the wall clock is no suspend.
const SUSPEND_MIN: Duration = Duration::from_secs(2);

/// Why a page cannot begin to join.
#[derive(Debug, thiserror::Error)]
pub enum PageJoinError {
    /// A URL is invalid, or they do not fit together.
    #[error(transparent)]
    Url(#[from] PageUrlError),
    /// The options are invalid.
    #[error(transparent)]
    Options(#[from] JoinFailed),
}

/// A node that runs as long as its task is polled.
#[derive(Debug)]
pub struct PageNode<Task> {
    /// The application's handle.
    pub node: Node,
    /// Takes what happens in the browser.
    pub inputs: mpsc::UnboundedSender<PageInput>,
    /// Ends with the node.
    pub task: Task,
}

impl ChainBuilder {
    /// Joins by any of the `urls` in place of the builder's URL. `identity` must be
    /// random: its first 16 bytes are the node's secret, and the others make its key. `addresses`
    /// pairs host names with their IP addresses, as far as the platform can look them up.
    ///
    /// # Errors
    /// If the URLs or the options are invalid, or a token would cross a public network without TLS.
    pub fn join_from_page<Io: PageIo>(
        self,
        urls: &[String],
        addresses: Vec<(String, String)>,
        identity: &[u8; 48],
        io: Io,
    ) -> Result<PageNode<impl Future<Output = ()> + use<Io>>, PageJoinError> {
        let (mut directory, service) = InstanceDirectory::new(urls, self.room.as_deref())?;
        directory.addresses = addresses;
        let service = self.with_seats(service).map_err(JoinFailed::from)?;
        let may_send_token = match directory.check_token() {
            Err(refusal) if self.has_token() => return Err(JoinFailed::needs_tls(refusal).into()),
            verdict => verdict.is_ok(),
        };
        let secret = u128::from_be_bytes(*identity.first_chunk().expect("it is long enough"));
        let seed = *identity.last_chunk().expect("it is long enough");
        let identity = self.options.identity_with(&service.name, format!("{secret:032x}"), seed)?;
        let reader = Arc::<ReaderSignals>::default();
        let (sink, events) =
            NodeEventReceiver::channel(self.event_queue_bytes, Arc::clone(&reader));
        // The other kind of link needs UDP. The ports only tell the two sides apart.
        let (driver, sender, close) = self.require_encryption(true).assemble(
            &service,
            (identity, [1, 2]),
            (sink, reader),
            suspends_by_wall_clock(),
        )?;
        driver.shared.may_send_token.get_or_init(|| may_send_token);
        let (inputs, reports) = mpsc::unbounded_channel();
        let task = PageTask::new(driver, directory, io).run(reports);
        Ok(PageNode { node: Node { sender, events, close }, inputs, task })
    }
}

/// A browser's monotonic clock may stand still in a suspend, and only the wall clock shows that.
fn suspends_by_wall_clock() -> SuspendSource {
    let read = || (clock::now(), Duration::from_millis(clock::unix_milliseconds()));
    let mut last = read();
    Box::new(move || {
        let (monotonic, wall) = std::mem::replace(&mut last, read());
        let missed = last.1.checked_sub(wall)?.checked_sub(last.0 - monotonic)?;
        (missed >= SUSPEND_MIN).then_some(missed)
    })
}
