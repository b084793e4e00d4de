//! Holds a CONNECT back until its IDENTIFY has arrived, so that one command binds the client's keys
//! together with its join.

use std::time::Instant;

use super::{messages::error_reply, state::V2Session};
use crate::{
    base::{clock, ids::ChainName, limits::IDENTIFY_TIMEOUT},
    registry::{BoundKeys, Command, IdentifiedSignIn, SignIn},
    server::session::{Next, Session},
    wire::{
        extensions::Capabilities,
        identity::{Identify, ProofSubject},
        v2::{Code, Secret},
    },
};

/// A CONNECT that waits for its IDENTIFY.
pub(super) struct HeldConnect {
    request: SignIn,
    capabilities: Capabilities,
    /// As the client has sent them, for its proof.
    named_chain: ChainName,
    secret: Secret,
    pub(super) deadline: Instant,
}

impl V2Session {
    /// Keeps a CONNECT in place of any earlier one, whose deadline stays.
    pub(super) fn hold(
        &mut self,
        request: SignIn,
        capabilities: Capabilities,
        (named_chain, secret): (ChainName, Secret),
    ) {
        let deadline = self.held.as_ref().map_or(clock::now() + IDENTIFY_TIMEOUT, |it| it.deadline);
        let held = HeldConnect { request, capabilities, named_chain, secret, deadline };
        self.held = Some(Box::new(held));
    }
}

impl Session {
    pub(super) async fn handle_identify(
        &mut self,
        identify: &Identify,
        state: &mut V2Session,
    ) -> Next {
        let Some(held) = state.held.take() else {
            self.count_identify("unexpected");
            let text = "IDENTIFY must follow a CONNECT with the capabilities ice and id";
            return self.reject_with(error_reply(Code::BadMessage, Some("msg"), text)).await;
        };
        let HeldConnect { request, capabilities, named_chain, secret, .. } = *held;
        let subject = ProofSubject { chain: &named_chain.0, secret: &secret.0, seq: request.seq };
        if !identify.is_proven(subject) {
            self.count_identify("bad_proof");
            let text = "proof is not the signature of these keys and of the CONNECT before them";
            return self.reject_with(error_reply(Code::BadMessage, Some("proof"), text)).await;
        }
        self.count_identify("proven");
        let keys = BoundKeys { keys: identify.keys, has_direct_links: identify.has_direct_links };
        let command = Command::SignInWithKeys(Box::new(IdentifiedSignIn::new(request, keys)));
        self.submit_connect(command, capabilities, state).await
    }

    /// The network may be at fault, so the client may retry.
    pub(super) async fn reject_missing_identify(&self) -> Next {
        self.count_identify("overdue");
        let text = "no IDENTIFY has followed the CONNECT in time; connect again";
        self.reject_with(error_reply(Code::NotReady, None, text)).await
    }

    fn count_identify(&self, outcome: &str) {
        self.server.metrics.identifications.with_label_values(&[outcome]).inc();
    }
}
