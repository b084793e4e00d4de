//! Sends pages of the member list, on request and to subscribers.

use super::state::V2Session;
use crate::{
    base::limits::UNSENT_BYTES_MAX,
    server::session::{Next, Session},
    wire::members::{PageMessage, PageRefusal, PageRequest},
};

/// The most bytes of a page in one write. The rest of the send buffer is for link updates.
const WRITE_BYTES_MAX: usize = UNSENT_BYTES_MAX / 2;

impl Session {
    pub(super) async fn answer_members(&self, request: PageRequest, state: &mut V2Session) -> Next {
        let page = match &self.server.members {
            None => Err(PageRefusal::Off),
            Some(_) if self.registration.is_unavailable() => Err(PageRefusal::Unavailable),
            Some(lists) => lists.answer(self.session(), request, &mut state.subscription),
        };
        self.send_page(page, "answered", state).await
    }

    pub(super) async fn push_members(&self, state: &mut V2Session) -> Next {
        match state.subscription.as_mut().map(|it| it.push(self.session())) {
            Some(Ok(page)) if page.is_empty() => Next::Continue,
            Some(page) => self.send_page(page, "pushed", state).await,
            None => Next::Continue,
        }
    }

    async fn send_page(
        &self,
        page: Result<Vec<u8>, PageRefusal>,
        outcome: &'static str,
        state: &mut V2Session,
    ) -> Next {
        let (page, outcome) = match page {
            Ok(page) => (page, outcome),
            Err(why) => {
                state.subscription = None;
                (PageMessage::Refused(why).encode(), why.as_str())
            }
        };
        self.server.metrics.member_pages.with_label_values(&[outcome]).inc();
        let mut rest = &page[..];
        while !rest.is_empty() {
            // Whole lines only, because the dispatcher may write between two of these writes.
            let most = &rest[..rest.len().min(WRITE_BYTES_MAX)];
            let length =
                most.iter().rposition(|byte| *byte == b'\n').map_or(rest.len(), |at| at + 1);
            if !matches!(self.send(&rest[..length]).await, Next::Continue) {
                return Next::Lost;
            }
            rest = &rest[length..];
        }
        Next::Continue
    }
}
