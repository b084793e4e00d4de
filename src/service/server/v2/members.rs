//! Answers requests for the member list, and finishes the pushed pages that need the session.

use std::sync::Arc;

use super::state::V2Session;
use crate::{
    server::{
        members::{PageRecipient, PageStop, SessionPage, Subscription},
        session::{Next, Session},
    },
    wire::{
        members::{PageRefusal, PageRequest},
        v2::ServerMessage,
    },
};

impl Session {
    /// Answers a request, and starts, continues or ends the session's subscription.
    pub(super) async fn answer_members(&self, request: PageRequest, state: &mut V2Session) -> Next {
        // The request may have crossed a pushed page, and pages must not interleave.
        if !matches!(self.finish_push(state).await, Next::Continue) {
            return Next::Lost;
        }
        let previous = state.subscription.take().filter(|_| request.watch && request.from > 0);
        let subscription = match self.subscription_for(request, previous) {
            Ok(subscription) => subscription,
            Err(why) => return self.refuse_page(why, state).await,
        };
        match self.finish_page(subscription.answer(request).await).await {
            Ok(next) => {
                state.subscription = request.watch.then_some(subscription);
                next
            }
            Err(why) => self.refuse_page(why, state).await,
        }
    }

    pub(super) async fn finish_push(&self, state: &mut V2Session) -> Next {
        let Some(page) = state.subscription.as_ref().and_then(|it| it.take_stopped_push()) else {
            return Next::Continue;
        };
        match self.finish_page(page).await {
            Ok(next) => next,
            Err(why) => self.refuse_page(why, state).await,
        }
    }

    fn subscription_for(
        &self,
        request: PageRequest,
        previous: Option<Box<Subscription>>,
    ) -> Result<Box<Subscription>, PageRefusal> {
        let lists = self.server.members.as_ref().ok_or(PageRefusal::Off)?;
        if self.registration.is_unavailable() {
            return Err(PageRefusal::Unavailable);
        }
        if let Some(previous) = previous {
            return Ok(previous);
        }
        let (connection, rooms) = (Arc::clone(&self.connection), Arc::clone(&self.server.rooms));
        lists.subscribe(PageRecipient { session: self.session(), connection, rooms }, request)
    }

    async fn finish_page(&self, mut page: SessionPage<'_>) -> Result<Next, PageRefusal> {
        while page.written == Err(PageStop::Blocked) && self.flushed().await {
            page.write();
        }
        match page.written {
            Ok(()) => Ok(Next::Continue),
            Err(PageStop::Blocked | PageStop::Broken) => Ok(Next::Lost),
            Err(PageStop::Refused(why)) => Err(why),
        }
    }

    async fn refuse_page(&self, why: PageRefusal, state: &mut V2Session) -> Next {
        state.subscription = None;
        self.server.metrics.member_pages.with_label_values(&[why.as_str()]).inc();
        self.send_message(&ServerMessage::MembersRefused { why }).await
    }
}
