//! A sequential model of one chain: its join policy, its clients and its bans. The model follows
//! rules 22, 34, 38 and 42 of `proto-docs/protocol/chains.md`.

use std::collections::{BTreeMap, BTreeSet};

/// The fields of a request to create or change a join policy. Tokens are numbered. As in the API,
/// 0 removes the token or the limit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Fields {
    pub(super) token: Option<u64>,
    pub(super) max: Option<u64>,
    pub(super) legacy: Option<bool>,
    pub(super) strict: Option<bool>,
}

/// Every ban is for an hour, so no ban ends during a test.
#[derive(Clone, Copy, Debug)]
pub(super) enum Request {
    Create(Fields),
    Change(Fields),
    Delete,
    Remove {
        member: u64,
        bans: bool,
    },
    Ban {
        user: u64,
    },
    Unban {
        user: u64,
    },
    /// A new client without keys joins with an access token.
    Join {
        user: u64,
    },
    /// A new client without keys or a user joins with a shared token.
    Visit {
        token: u64,
    },

    ReadPolicy,
    ReadBans,
}

impl Request {
    /// Returns whether a later answer could depend on this request, if its own answer is lost.
    pub(super) fn matters_without_answer(self) -> bool {
        !matches!(self, Self::ReadPolicy | Self::ReadBans)
    }
}

/// What the API shows of a join policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ShownPolicy {
    pub(super) has_token: bool,
    pub(super) max: u64,
    pub(super) admits_legacy: bool,
    pub(super) is_strict: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Done,
    Policy(ShownPolicy),
    Deleted { had_token: bool },
    Bans(BTreeSet<u64>),
    Welcome { member: u64 },
    PolicyExists,
    NoPolicy,
    PrivateAndInUse,
    LegacyWithStrict,
    NoSuchMember,
    Banned,
    BadToken,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Policy {
    token: u64,
    max: u64,
    legacy: bool,
    strict: bool,
}

impl Policy {
    fn shown(self) -> Answer {
        let Self { token, max, legacy, strict } = self;
        let (has_token, admits_legacy) = (token != 0, legacy && !strict);
        Answer::Policy(ShownPolicy { has_token, max, admits_legacy, is_strict: strict })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Chain {
    policy: Option<Policy>,
    /// The user of each client that has a user.
    members: BTreeMap<u64, u64>,
    /// The users that have a client, even if its WELCOME was lost.
    users: BTreeSet<u64>,
    /// Whether there is a client without a user.
    has_visitor: bool,
    banned: BTreeSet<u64>,
}

impl Chain {
    /// Carries out a request, and returns its answer. The service is free to choose a newcomer's
    /// id, so the model takes that id from the answer that was `observed`.
    pub(super) fn apply(&mut self, request: Request, observed: Option<&Answer>) -> Answer {
        let policy = self.policy.unwrap_or_default();
        let id = if let Some(Answer::Welcome { member }) = observed { Some(*member) } else { None };
        let (member, is_in_use) = (id.unwrap_or(0), self.has_visitor || !self.users.is_empty());
        match request {
            Request::Create(_) if self.policy.is_some() => Answer::PolicyExists,
            Request::Create(fields) => {
                self.set(Policy { legacy: true, ..Policy::default() }, fields)
            }
            Request::Change(_) | Request::Delete | Request::ReadPolicy if self.policy.is_none() => {
                Answer::NoPolicy
            }
            Request::Change(fields) => self.set(policy, fields),
            Request::Delete if policy.token != 0 && is_in_use => Answer::PrivateAndInUse,
            Request::Delete => {
                self.policy = None;
                Answer::Deleted { had_token: policy.token != 0 }
            }
            Request::ReadPolicy => policy.shown(),
            Request::Remove { member, bans } => match self.members.get(&member) {
                Some(&user) => self.remove(user, bans),
                None => Answer::NoSuchMember,
            },
            Request::Ban { user } => self.remove(user, true),
            Request::Unban { user } => {
                self.banned.remove(&user);
                Answer::Done
            }
            Request::ReadBans => Answer::Bans(self.banned.clone()),
            Request::Join { user } if self.banned.contains(&user) => Answer::Banned,
            Request::Visit { token } if token != policy.token => Answer::BadToken,
            Request::Join { user } => {
                self.members.extend(id.map(|member| (member, user)));
                self.users.insert(user);
                Answer::Welcome { member }
            }
            Request::Visit { .. } => {
                self.has_visitor = true;
                Answer::Welcome { member }
            }
        }
    }

    fn set(&mut self, before: Policy, fields: Fields) -> Answer {
        let policy = Policy {
            token: fields.token.unwrap_or(before.token),
            max: fields.max.unwrap_or(before.max),
            legacy: fields.legacy.unwrap_or(before.legacy && fields.token.unwrap_or(0) == 0),
            strict: fields.strict.unwrap_or(before.strict),
        };
        if policy.strict && fields.legacy == Some(true) {
            return Answer::LegacyWithStrict;
        }
        self.has_visitor &= [0, before.token].contains(&policy.token);
        self.policy.insert(policy).shown()
    }

    fn remove(&mut self, user: u64, bans: bool) -> Answer {
        self.members.retain(|_, of| *of != user);
        self.users.remove(&user);
        self.banned.extend(bans.then_some(user));
        Answer::Done
    }
}
