//! The session of a TURN client on the chain port. The relay's thread does its IO; the session
//! holds the connection's permit under the connection limits.

use std::{net::SocketAddr, pin::pin, sync::Arc};

use tokio::{select, sync::oneshot, task::JoinSet, time::sleep};

use super::{
    Phase, Rejection, admission::Applicant, connection::SessionCommand, listener::reached,
    relay::pump, session::Session,
};
use crate::relay::GrantKind;

impl Session {
    /// Runs the session from the `first` bytes of its stream on.
    pub(super) async fn run_turn(&mut self, first: Vec<u8>) {
        let Some(relay) = self.server.relay.clone() else { return };
        let port = self.connection.stream().peer_port().unwrap_or_default();
        let client = SocketAddr::new(self.permit.from(), port);
        let (report, mut allocated) = oneshot::channel();
        let pumping = pump(Arc::clone(&relay), Arc::clone(&self.connection), client, first, report);
        let mut task = JoinSet::new();
        task.spawn_on(pumping, relay.runtime());
        let mut overdue = pin!(sleep(self.server.options.borrow().first_message_deadline));
        let (mut phase, mut is_silent) = (self.server.phase.clone(), true);
        loop {
            select! {
                Some(ended) = task.join_next() => match ended {
                    // Propagate the panic, so that it stops the instance as a panic in any session
                    // does.
                    Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                    Ok(()) | Err(_) => break,
                },
                // Once the client has a TURN allocation, count the connection as a session, so that
                // idle connections cannot evict it. Close it if the limits leave no room.
                report = &mut allocated, if is_silent => {
                    is_silent = false;
                    let applicant = report.map(|kind| match kind {
                        GrantKind::Neighbours => Applicant::Resident,
                        GrantKind::Members => Applicant::OptionalLink,
                    });
                    if applicant.is_ok_and(|applicant| !self.permit.take_slot(applicant)) {
                        break;
                    }
                }
                () = &mut overdue, if is_silent => break self.reject(Rejection::Overdue),
                // Ignore `Stop`: it is also sent for a new incarnation, which does not affect the
                // relay.
                command = self.connection.next_command() => {
                    if command == SessionCommand::Evict {
                        break;
                    }
                }
                () = reached(&mut phase, Phase::Stopping) => break,
            }
        }
        // The descriptor must be closed by the time that the permit is released.
        task.shutdown().await;
    }
}
