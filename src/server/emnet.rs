//! EMNet's conversations: ADD_PEER and ASK_IP. Request and answer take turns on a connection that
//! stays open; nothing is read while an answer is on its way, so the network makes a hasty client
//! wait. The registry keeps nothing of such a connection, and hears nothing of its end.

use std::sync::Arc;

use tokio::{
    select,
    task::coop::consume_budget,
    time::{sleep, timeout},
};

use super::{
    Protocol, Rejection,
    connection::Order,
    counters::SessionProtocol,
    encode,
    lookup_limit::GuessTurn,
    reader::RequestReader,
    requests::Heard,
    session::{Next, Session},
};
use crate::{
    base::ids::Source,
    registry::{Command, queue::Claim},
};

impl Session {
    /// Request and answer take turns, until the client has had enough or says no more.
    pub(super) async fn run_by_turns(&mut self) {
        let (edge, mut reader) = (Arc::clone(&self.edge), RequestReader::new(Protocol::Emnet));
        let mut deadline = edge.options.borrow().first_message_deadline;
        while let Some(request) = self.hear(&mut reader, deadline).await {
            self.count_as(SessionProtocol::Emnet);
            consume_budget().await; // requests in one packet take turns with other clients'
            let command = match request {
                Heard::Command(command) => command,
                Heard::Talk(_) => return, // only the chain server speaks protocol 2
                // What asks nothing of the registry is as good as silence.
                Heard::Answer(_) if !self.permit.is_held() => break,
                Heard::Answer(message) => {
                    if self.line.say(&encode(&message)) && self.flushed().await {
                        continue;
                    }
                    return;
                }
            };
            if !self.permit.heard() {
                break;
            }
            deadline = edge.options.borrow().idle_deadline;
            let (mut turn, claim) = (None, Claim::default());
            if let Command::AskIp { .. } = command {
                let mut taken = edge.guesses.reserve(Source::of(self.permit.from()));
                if !self.waited(&mut taken).await || !taken.ask() {
                    break;
                }
                turn = Some(taken);
            }
            if !self.submit(claim.on(command)).await {
                return;
            }
            match timeout(deadline, self.answered(turn)).await {
                Ok(Next::Wait) => self.permit.silent_again(),
                Ok(Next::Lost | Next::Over) => return,
                Err(_) => break, // no majority, perhaps: another instance may have one
            }
        }
        // It has its answers. Its own close is not waited for where its place is needed.
        if self.permit.is_held() {
            self.finish(&mut |_| {}).await;
        } else {
            self.part().await;
        }
    }

    /// Waits for a turn; whether the session goes on.
    async fn waited(&self, turn: &mut GuessTurn<'_>) -> bool {
        let Some(wait) = &mut turn.wait else { return true };
        select! {
            biased;
            _ = self.line.next_order() => false, // it is to end, and nothing was asked
            () = self.line.stream().broken() => false,
            _ = &mut wait.needed => {
                self.reject(Rejection::Displaced);
                false
            }
            () = sleep(wait.time) => true,
        }
    }

    /// Waits until the request in flight is answered.
    async fn answered(&self, turn: Option<GuessTurn<'_>>) -> Next {
        select! {
            biased;
            order = self.line.next_order() => match order {
                Order::Refused(_) => Next::Wait,
                Order::Answered { was_found } => {
                    if let Some(mut turn) = turn {
                        turn.learn(was_found);
                    }
                    self.obey(order).await
                }
                Order::Told(_)
                | Order::Release(_)
                | Order::Broken
                | Order::Stop
                | Order::Yield => self.obey(order).await,
            },
            () = self.line.stream().broken() => Next::Lost,
        }
    }
}
