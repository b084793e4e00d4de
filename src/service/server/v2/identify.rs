//! Holds a CONNECT back until its IDENTIFY and any ACCESS that it has promised have arrived, so
//! that one command binds the client's keys and user together with its join.

use super::{
    messages::error_reply,
    state::{HeldConnect, V2Session},
};
use crate::{
    base::clock,
    registry::{
        BoundKeys, CheckedSignIn, Command, Grants, IdentifiedSignIn, RefusalCause, Registry,
        SignIn, TokenAccess, queue::Claim,
    },
    server::{
        Rejection,
        access_token::{AccessRefusal, BadEncoding},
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
        let Some(held) = state.held.as_deref_mut().filter(|held| held.keys.is_none()) else {
            self.count_identify("unexpected");
            let text = "IDENTIFY must follow a CONNECT";
            return self.reject_with(error_reply(Code::BadMessage, Some("msg"), text)).await;
        };
        let (chain, secret) = &held.signed;
        let subject = ProofSubject { chain: &chain.0, secret: &secret.0, seq: held.request.seq };
        if !identify.is_proven(subject) {
            self.count_identify("bad_proof");
            let text = "proof is not the signature of these keys and of the CONNECT before them";
            return self.reject_with(error_reply(Code::BadMessage, Some("proof"), text)).await;
        }
        self.count_identify("proven");
        let must_wait = |it: &Registry, now| Some(it.postpones_newcomer(&held.request, now));
        if identify.is_newcomer && self.server.read_replica(must_wait) == Some(true) {
            let text = "the service was restored from a backup, and keeps this room's seats until \
                        its players have returned; try again in half a minute";
            return self.reject_with(error_reply(Code::ChainFull, Some("chain"), text)).await;
        }
        held.keys = Some(BoundKeys {
            keys: identify.keys(),
            has_direct_links: identify.has_direct_links,
            grace_ms: identify.grace_ms,
        });
        self.connection.set_parcels(identify.has_parcels);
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

    /// Proposes the held CONNECT once its IDENTIFY and ACCESS have arrived. Sends an error instead
    /// if its access token is refused, or if there is no room for the session.
    pub(super) async fn release_if_complete(&mut self, state: &mut V2Session) -> Next {
        let held = state.held.take_if(|it| it.keys.is_some() && !it.awaits_token());
        let Some(HeldConnect { request, capabilities, keys: Some(keys), token, .. }) =
            held.map(|it| *it)
        else {
            return Next::Continue;
        };
        let (applicant, secret) = (self.applicant(&request), request.secret);
        let relies_on_shared_token = token.is_none() && request.token.is_some();
        let command = match self.check_access(&request, keys, token) {
            Err(why) => {
                // If the client was removed or replaced, tell it that instead. After a token error
                // it would wait for a new token.
                if let Some(notice) = self.read_replica(|it| it.dismissal_of(&request, Some(keys)))
                    && let Some((code, text)) = final_error_of(&notice)
                {
                    self.reject(Rejection::Refused(RefusalCause::Room(Box::new(notice))));
                    return self.send_final_error(code, &text).await;
                }
                return self.refuse_token(why).await;
            }
            Ok(Some((access, grants))) => {
                let keys = Some(keys);
                let checked =
                    CheckedSignIn { request, keys, access, grants, relies_on_shared_token };
                Command::SignInChecked(Box::new(checked))
            }
            Ok(None) => Command::SignInWithKeys(Box::new(IdentifiedSignIn::new(request, keys))),
        };
        if !self.permit.take_slot(applicant) {
            return self.turn_away(secret).await;
        }
        self.submit_connect(command, capabilities.probe, state).await
    }

    /// Submits a CONNECT, followed by the commands that describe its session.
    async fn submit_connect(
        &self,
        connect: Command,
        answers_probes: bool,
        state: &mut V2Session,
    ) -> Next {
        let (session, claim) = (self.session(), Claim::default());
        let connect = claim.on(connect);
        state.is_known = true;
        state.connects.push_back((claim, clock::now()));
        // These do not use `after_connect`, because they must not prevent the cancellation of a
        // CONNECT whose client disconnects.
        let page = self.connection.web().is_websocket().then(|| Command::MarkPage(session).into());
        let probes = answers_probes.then(|| Command::AcceptProbes(session).into());
        for queued in [Some(connect), page, probes].into_iter().flatten() {
            let next = self.submit_with_timeout(queued).await;
            if !matches!(next, Next::Continue) {
                return next;
            }
        }
        Next::Continue
    }

    /// Returns what a token allows; `None` if the client has none, and needs none. The replica
    /// decides here, so that a stranger causes no log entry. The registry decides again.
    fn check_access(
        &self,
        request: &SignIn,
        keys: BoundKeys,
        token: Option<Secret>,
    ) -> Result<Option<(TokenAccess, Grants)>, AccessRefusal> {
        let options = self.server.rooms.options();
        let has_shared_token = || self.read_replica(|it| Some(it.has_shared_token(request)));
        let resume_only = Some((TokenAccess::ResumeOnly, Grants::default()));
        let verdict = match token {
            Some(token) => options.keys.open(&token.0).and_then(|claims| {
                // The signature vouches for the user, even if the token has expired.
                self.connection.set_user(claims.user().map(Into::into));
                options.check(claims)?.of_node(&request.chain)
            }),
            None if !options.requires_token => return Ok(None),
            // The chain's shared token may have been removed since the replica was read. So the
            // registry must learn that the client has no other credential.
            None if has_shared_token() == Some(true) => return Ok(resume_only),
            None => Err(AccessRefusal::Missing),
        };
        // A program that starts with a bad token must be told, unless an earlier token has named
        // its user. Otherwise it would run without a user, although it has passed a token.
        let may_resume = |why: &AccessRefusal| {
            self.read_replica(|it| {
                let is_excused = *why == AccessRefusal::Missing
                    || it.has_user(&request.secret)
                    || it.continues_membership(request, Some(keys));
                Some(is_excused && it.may_resume(&request.secret))
            })
        };
        let (outcome, access) = match verdict {
            Ok(access) => ("valid", Ok(Some(access))),
            Err(why) if may_resume(&why) == Some(true) => ("resumed", Ok(resume_only)),
            Err(why) => (why.as_str(), Err(why)),
        };
        self.server.metrics.access_tokens.with_label_values(&[outcome]).inc();
        access
    }

    /// Refuses a token whose ACCESS is too large to be read.
    pub(super) async fn refuse_unread_token(&self) -> Next {
        let why = AccessRefusal::from(BadEncoding::TooLarge);
        self.server.metrics.access_tokens.with_label_values(&[why.as_str()]).inc();
        self.refuse_token(why).await
    }

    async fn refuse_token(&self, why: AccessRefusal) -> Next {
        let code = if why == AccessRefusal::Expired { TOKEN_EXPIRED } else { BAD_ACCESS_TOKEN };
        let text = why.to_string();
        self.reject(Rejection::Access(why));
        self.send_final_error(code, &text).await
    }

    /// Rejects a CONNECT whose IDENTIFY or promised ACCESS has not arrived in time. The network may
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
