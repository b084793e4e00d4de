//! Holds a CONNECT back until the IDENTIFY and the ACCESS that it has promised have arrived, so
//! that one command binds the client's keys and user together with its join.

use super::{
    messages::error_reply,
    state::{HeldConnect, V2Session},
};
use crate::{
    base::seats::ChainNameExt as _,
    registry::{
        BoundKeys, CheckedSignIn, Command, Grants, IdentifiedSignIn, Rules, SignIn, TokenAccess,
    },
    server::{
        access_token::AccessRefusal,
        notice::final_error_of,
        session::{Next, Session},
    },
    wire::{
        identity::{Identify, ProofSubject},
        room::{BAD_ACCESS_TOKEN, TOKEN_EXPIRED},
        v2::{Code, Secret},
    },
};

impl Session {
    pub(super) async fn handle_identify(
        &mut self,
        identify: &Identify,
        state: &mut V2Session,
    ) -> Next {
        let held = state.held.as_deref_mut();
        let Some(((chain, secret), held)) = held.and_then(|it| Some((it.unproven.take()?, it)))
        else {
            self.count_identify("unexpected");
            let text = "IDENTIFY must follow a CONNECT with the capabilities ice and id";
            return self.reject_with(error_reply(Code::BadMessage, Some("msg"), text)).await;
        };
        let subject = ProofSubject { chain: &chain.0, secret: &secret.0, seq: held.request.seq };
        if !identify.is_proven(subject) {
            self.count_identify("bad_proof");
            let text = "proof is not the signature of these keys and of the CONNECT before them";
            return self.reject_with(error_reply(Code::BadMessage, Some("proof"), text)).await;
        }
        self.count_identify("proven");
        // Rules before version 11 cannot keep an absent member for the grace period that it asks
        // for. The client then joins without that period, as WELCOME tells it.
        let grace_ms = if self.registration.rules() >= Rules::V11 { identify.grace_ms } else { 0 };
        held.keys = Some(BoundKeys {
            keys: identify.keys,
            has_direct_links: identify.has_direct_links,
            grace_ms,
        });
        if identify.wants_progress && !state.is_welcomed {
            state.progress = Some(Box::new(self.next_progress_check()));
        }
        self.release_if_complete(state).await
    }

    pub(super) async fn handle_access(&mut self, token: Secret, state: &mut V2Session) -> Next {
        let Some(held) = state.held.as_mut().filter(|held| held.awaits_token()) else {
            let text = "ACCESS must follow a CONNECT with the capability access";
            return self.reject_with(error_reply(Code::BadMessage, Some("msg"), text)).await;
        };
        held.token = Some(token);
        self.release_if_complete(state).await
    }

    /// Proposes the held CONNECT once its promised IDENTIFY and ACCESS have arrived. Sends an error
    /// instead if its access token is refused or needs newer rules, or if there is no room for the
    /// session.
    pub(super) async fn release_if_complete(&mut self, state: &mut V2Session) -> Next {
        let Some(held) = state.held.take_if(|it| it.unproven.is_none() && !it.awaits_token())
        else {
            return Next::Continue;
        };
        let HeldConnect { request, capabilities, keys, token, .. } = *held;
        let rules = self.registration.rules();
        let (applicant, secret) = (self.applicant(&request), request.secret);
        let has_seats = request.chain.seats().is_some();
        let relies_on_shared_token =
            rules.checks_shared_tokens() && token.is_none() && request.token.is_some();
        let command = match (self.check_access(&request, token, rules), keys) {
            (Err(why), _) => {
                // If the client was removed or replaced, tell it that instead. After a token error
                // it would wait for a new token.
                if let Some(notice) = self.read_replica(|it| it.dismissal_of(&request, keys))
                    && let Some((code, text)) = final_error_of(&notice)
                {
                    return self.send_final_error(code, &text).await;
                }
                let code =
                    if why == AccessRefusal::Expired { TOKEN_EXPIRED } else { BAD_ACCESS_TOKEN };
                return self.send_final_error(code, &why.to_string()).await;
            }
            (Ok(Some((access, grants))), keys)
                if rules >= Rules::V7 || access != TokenAccess::ResumeOnly =>
            {
                let checked =
                    CheckedSignIn { request, keys, access, grants, relies_on_shared_token };
                Command::SignInChecked(Box::new(checked))
            }
            (Ok(_), Some(keys)) => {
                Command::SignInWithKeys(Box::new(IdentifiedSignIn::new(request, keys)))
            }
            (Ok(_), None) => Command::SignIn(Box::new(request)),
        };
        let needed = command.rules();
        if needed > rules {
            let feature = match needed {
                _ if has_seats => "seats and quick match",
                Rules::V7 => "access tokens",
                _ => "the grants of this access token",
            };
            let text = format!(
                "{feature} need rules version {}; the operator must run `EMNetChain cluster \
                 upgrade`",
                needed.0
            );
            return self.reject_with(error_reply(Code::NotReady, None, &text)).await;
        }
        if !self.permit.take_slot(applicant) {
            return self.turn_away(secret).await;
        }
        let is_page = self.connection.web().is_websocket() && rules.marks_pages();
        match self.submit_connect(command, capabilities, state).await {
            Next::Continue if is_page => {
                self.submit_with_timeout(Command::MarkPage(self.session()).into()).await
            }
            next @ (Next::Continue | Next::Lost | Next::Close) => next,
        }
    }

    /// Returns what a token allows; `None` if the client has none, and needs none. The replica
    /// decides here, so that a stranger causes no log entry. The registry decides again.
    fn check_access(
        &self,
        request: &SignIn,
        token: Option<Secret>,
        rules: Rules,
    ) -> Result<Option<(TokenAccess, Grants)>, AccessRefusal> {
        let options = self.server.rooms.options();
        let has_shared_token = || self.read_replica(|it| Some(it.has_shared_token(request)));
        let resume_only = Some((TokenAccess::ResumeOnly, Grants::default()));
        let verdict = match token {
            Some(token) => options.verify(&token.0).and_then(|it| it.of_node(&request.chain)),
            None if !options.requires_token => return Ok(None),
            // The chain's shared token may have been removed since the replica was read. So the
            // registry must learn that the client has no other credential, which rules before
            // version 12 cannot express.
            None if has_shared_token() == Some(true) => {
                return Ok(resume_only.filter(|_| rules.checks_shared_tokens()));
            }
            None => Err(AccessRefusal::Missing),
        };
        let may_resume = || self.read_replica(|it| Some(it.may_resume(&request.secret)));
        let (outcome, access) = match verdict {
            Ok(access) => ("valid", Ok(Some(access))),
            Err(_) if may_resume() == Some(true) => ("resumed", Ok(resume_only)),
            Err(why) => (why.as_str(), Err(why)),
        };
        self.server.metrics.access_tokens.with_label_values(&[outcome]).inc();
        access
    }

    /// Rejects a CONNECT whose promised IDENTIFY or ACCESS has not arrived in time. The network may
    /// be at fault, so the error lets the client retry.
    pub(super) async fn reject_incomplete_connect(&self) -> Next {
        self.count_identify("overdue");
        let text = "no IDENTIFY or ACCESS has followed the CONNECT in time; connect again";
        self.reject_with(error_reply(Code::NotReady, None, text)).await
    }

    fn count_identify(&self, outcome: &str) {
        self.server.metrics.identifications.with_label_values(&[outcome]).inc();
    }
}
