//! Sends pages of the member list, on request and to subscribers.

use super::state::V2Session;
use crate::{
    server::{
        members::{MemberLists, PageProgress},
        session::{Next, Session},
    },
    wire::members::{ListMessage, PageRefusal, PageRequest},
};

impl Session {
    pub(super) async fn answer_members(&self, request: PageRequest, state: &mut V2Session) -> Next {
        let Some(lists) = &self.server.members else {
            return self.refuse_page(PageRefusal::Off, state).await;
        };
        let page = match self.registration.is_unavailable() {
            true => Err(PageRefusal::Unavailable),
            false => lists.begin_page(self.session(), request, &mut state.subscription),
        };
        match page {
            Ok(page) => self.send_page(lists, page, "answered", state).await,
            Err(why) => self.refuse_page(why, state).await,
        }
    }

    pub(super) async fn push_members(&self, state: &mut V2Session) -> Next {
        let (Some(lists), Some(subscription)) = (&self.server.members, &mut state.subscription)
        else {
            return Next::Continue;
        };
        let page = subscription.begin_push();
        self.send_page(lists, page, "pushed", state).await
    }

    async fn send_page(
        &self,
        lists: &MemberLists,
        mut page: PageProgress,
        outcome: &'static str,
        state: &mut V2Session,
    ) -> Next {
        page.is_state_off = self.server.rooms.options().is_state_off;
        while !page.is_complete {
            let subscription = state.subscription.as_deref_mut();
            let chunk = match lists.next_chunk(self.session(), &mut page, subscription) {
                Ok(chunk) if chunk.is_empty() => break,
                Ok(chunk) => chunk,
                Err(why) => return self.refuse_page(why, state).await,
            };
            if page.is_complete {
                self.server.metrics.member_pages.with_label_values(&[outcome]).inc();
            }
            if !matches!(self.send(&chunk).await, Next::Continue) {
                return Next::Lost;
            }
        }
        Next::Continue
    }

    async fn refuse_page(&self, why: PageRefusal, state: &mut V2Session) -> Next {
        state.subscription = None;
        self.server.metrics.member_pages.with_label_values(&[why.as_str()]).inc();
        self.send(&ListMessage::Refused(why).encode()).await
    }
}
