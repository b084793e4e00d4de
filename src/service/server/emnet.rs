//! EMNet sessions: ADD_PEER and ASK_IP requests on a persistent connection, one at a time.
//!
//! Nothing is read while an answer is outstanding, so TCP flow control holds back a client that
//! pipelines requests. The registry keeps no state for such a session and is not notified of its
//! end.

use std::sync::Arc;

use tokio::{
    select,
    task::coop::consume_budget,
    time::{sleep, timeout},
};

use super::{
    Protocol, Rejection,
    admission::Applicant,
    connection::SessionCommand,
    counters::SessionProtocol,
    encode,
    lookup_limit::LookupToken,
    reader::RequestReader,
    requests::ClientRequest,
    session::{Next, Session},
};
use crate::{
    base::ids::Source,
    registry::{Command, queue::Claim},
};

impl Session {
    /// Serves requests until the client closes, times out or is evicted.
    pub(super) async fn run_emnet(&mut self) {
        let (server, mut reader) = (Arc::clone(&self.server), RequestReader::new(Protocol::Emnet));
        let mut deadline = server.options.borrow().first_message_deadline;
        while let Some(request) = self.read_request(&mut reader, deadline).await {
            self.count_as(SessionProtocol::Emnet);
            consume_budget().await; // pipelined requests must not starve other clients
            let command = match request {
                ClientRequest::Command(command) => command,
                ClientRequest::V2(_) => return, // only the chain server speaks protocol 2
                // An invalid request is answered without the registry, so it takes no slot. Stop if
                // the connection has been evicted meanwhile.
                ClientRequest::Answer(_) if !self.permit.is_held() => break,
                ClientRequest::Answer(message) => {
                    if self.connection.send_local(&encode(&message)) && self.flushed().await {
                        continue;
                    }
                    return;
                }
            };
            if !self.permit.take_slot(Applicant::Request) {
                break;
            }
            deadline = server.options.borrow().idle_deadline;
            let (mut token, claim) = (None, Claim::default());
            if let Command::AskIp { .. } = command {
                let mut reserved = server.lookups.reserve(Source::of(self.permit.from()));
                if !self.wait_for_token(&mut reserved).await || !reserved.spend() {
                    break;
                }
                token = Some(reserved);
            }
            if !self.submit(claim.on(command)).await {
                return;
            }
            match timeout(deadline, self.wait_for_answer(token)).await {
                Ok(Next::Continue) => self.permit.mark_silent(),
                Ok(Next::Lost | Next::Close) => return,
                Err(_) => break, // perhaps no quorum; another instance may have one
            }
        }
        // No further answer will be sent. An evicted connection does not wait for the client's FIN.
        if self.permit.is_held() {
            self.close(&mut |_| {}).await;
        } else {
            self.close_now().await;
        }
    }

    /// Waits until the source's rate limit allows the lookup for which `token` was reserved.
    /// Returns false if the session must end.
    async fn wait_for_token(&self, token: &mut LookupToken<'_>) -> bool {
        let Some(wait) = &mut token.wait else { return true };
        select! {
            biased;
            _ = self.connection.next_command() => false, // stop or evict: nothing is pending
            () = self.connection.stream().broken() => false,
            _ = &mut wait.evicted => {
                self.reject(Rejection::Displaced);
                false
            }
            () = sleep(wait.time) => true,
        }
    }

    /// Waits until the request in flight is answered.
    async fn wait_for_answer(&self, token: Option<LookupToken<'_>>) -> Next {
        select! {
            biased;
            command = self.connection.next_command() => match command {
                SessionCommand::Refused(_) => Next::Continue,
                SessionCommand::Answered { was_found } => {
                    if let Some(mut token) = token {
                        token.record(was_found);
                    }
                    self.handle_command(command).await
                }
                SessionCommand::Sent(_)
                | SessionCommand::Release(_)
                | SessionCommand::Broken
                | SessionCommand::Overflowed
                | SessionCommand::Stop
                | SessionCommand::Evict => self.handle_command(command).await,
            },
            () = self.connection.stream().broken() => Next::Lost,
        }
    }
}
