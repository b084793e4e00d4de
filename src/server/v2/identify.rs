//! Holds a CONNECT back until its IDENTIFY has arrived, so that one command binds the client's keys
//! together with its join.

use super::{
    messages::error_reply,
    state::{HeldConnect, V2Session},
};
use crate::{
    registry::{BoundKeys, Command, IdentifiedSignIn},
    server::session::{Next, Session},
    wire::{
        identity::{Identify, ProofSubject},
        v2::Code,
    },
};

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
