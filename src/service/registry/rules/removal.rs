//! Removes a member by order of a host, a moderator or an operator, and bans it for a time
//! (rule 34).
//!
//! The room remembers each removal until both its ban and the retention have passed, so that nodes
//! that connect later learn of it. It remembers a bounded number of removals, so the ban is
//! stored apart from them.

use crate::{
    base::{
        ids::{ChainName, Source},
        limits::REMOVALS_MAX,
        room::{Expulsion, RoomError},
    },
    registry::{Ban, ProgramRun, Registry, Removal, Room, RoomNotice, Serial, SignIn},
};

impl Registry {
    pub(super) fn expel_by_member(
        &mut self,
        (by, source): (Serial, Source),
        chain: &ChainName,
        order: &Expulsion,
    ) -> Result<(), RoomError> {
        let target = Serial(order.member);
        // The target is already removed, so this may be a retry whose response was lost. A ban
        // would not take effect, so it must not be confirmed; its true retry has a receipt.
        let is_removed = |room: &Room| room.removals.iter().any(|it| it.client == target);
        if self.room(chain).is_some_and(is_removed)
            && (order.ban_ms == 0 || !self.rules().keeps_all_bans())
        {
            return Ok(());
        }
        if target == by || self.account_of(target).is_none_or(|it| it.chain != *chain) {
            return Err(RoomError::NoSuchMember);
        }
        // Removing a client removes all clients of its user. So only a moderator may remove a
        // client whose user has a client that outranks the host.
        let outranks_host = |client| self.outranks_host(self.grants_of(client));
        let is_protected = |user| self.index.rooms.clients_of(chain, user).any(outranks_host);
        if !self.grants_of(by).is_moderator() && self.user_of(target).is_some_and(is_protected) {
            return Err(RoomError::Forbidden);
        }
        let entries = 1 + u64::from(self.needs_new_ban(chain, order, Some(by))?);
        self.check_room_capacity(chain, source, entries * Removal::BYTES)?;
        self.expel_and_ban(order, Some(by));
        Ok(())
    }

    /// Returns the ban to store for a removal, if it has one.
    fn ban_of(&self, order: &Expulsion, by: Option<Serial>) -> Option<Ban> {
        let has_ban = order.ban_ms > 0 && self.rules().keeps_all_bans();
        let removal = self.new_removal(Serial(order.member), order, by).filter(|_| has_ban)?;
        Some(Ban {
            target: removal.target(),
            secret: removal.user.is_none().then_some(removal.secret),
            until: removal.banned_until,
            by: removal.authority(),
            reason: removal.reason,
        })
    }

    /// Returns whether a removal adds a ban to its room.
    ///
    /// # Errors
    /// If the room has no space for that ban.
    pub(super) fn needs_new_ban(
        &self,
        chain: &ChainName,
        order: &Expulsion,
        by: Option<Serial>,
    ) -> Result<bool, RoomError> {
        self.ban_of(order, by).map_or(Ok(false), |ban| self.is_new_ban(chain, &ban))
    }

    /// Like [`Self::expel`], and stores the order's ban.
    pub(in crate::registry) fn expel_and_ban(&mut self, order: &Expulsion, by: Option<Serial>) {
        if let Some(ban) = self.ban_of(order, by)
            && let Some(charged) = self.client(by.unwrap_or(Serial(order.member)))
        {
            self.store_ban(&charged.chain.clone(), charged.source, ban);
        }
        self.expel(order, by);
    }

    /// Removes a client and all other clients of its user, except the member `by` that gave the
    /// order. `by` is `None` for an operator or a back end. This visits every client of the chain.
    pub(super) fn expel(&mut self, order: &Expulsion, by: Option<Serial>) {
        let target = Serial(order.member);
        let Some(chain) = self.account_of(target).map(|it| it.chain.clone()) else { return };
        let user = self.user_of(target).cloned();
        let mut clients = user
            .as_ref()
            .map_or(vec![target], |user| self.index.rooms.clients_of(&chain, user).collect());
        clients.retain(|client| Some(*client) != by);
        self.dismiss(&chain, clients, |registry, client| {
            registry.remember_removal(client, order, by)
        });
    }

    /// Stores a client's removal in its room, and returns the notice for the client.
    fn remember_removal(
        &mut self,
        client: Serial,
        order: &Expulsion,
        by: Option<Serial>,
    ) -> Option<RoomNotice> {
        let chain = self.client(client)?.chain.clone();
        let source = self.client(by.unwrap_or(client))?.source;
        let removal = self.new_removal(client, order, by)?;
        let notice = self.expulsion_notice(&removal);
        self.store_removal(&chain, source, removal);
        Some(notice)
    }

    fn new_removal(
        &self,
        client: Serial,
        order: &Expulsion,
        by: Option<Serial>,
    ) -> Option<Removal> {
        let account = self.account_of(client)?;
        let run = account.run();
        // A process that can be recognised is refused for as long as the removal is remembered. A
        // process that cannot is refused once, and only if it has no session on which to get the
        // notice now.
        let may_miss_it = run != ProgramRun::UNKNOWN || account.session.is_none();
        let banned_until = self.now().plus_ms(order.ban_ms);
        Some(Removal {
            client,
            secret: account.secret,
            user: self.user_of(client).cloned(),
            reason: order.reason.clone(),
            is_by_operator: by.is_none(),
            banned_until,
            until: banned_until.max(self.now().plus_ms(self.policy().retention_ms)),
            is_by_moderator: by.is_some_and(|by| self.grants_of(by).is_moderator()),
            run: (self.rules().remembers_removed_runs() && may_miss_it).then_some(run),
            is_displacement: false,
        })
    }

    /// Stores a removal that nobody has ordered, unless that would exceed a limit or push out
    /// another kind of removal. With `refuses_process`, the client's process cannot return while
    /// this is remembered. Otherwise it returns as a newcomer, so the seats and the token still
    /// hold.
    pub(super) fn remember_displacement(&mut self, client: Serial, refuses_process: bool) {
        let order = Expulsion::new(client.0, String::new(), 0);
        let Some((known, removal)) =
            self.client(client).zip(self.new_removal(client, &order, None))
        else {
            return;
        };
        let (chain, source) = (known.chain.clone(), known.source);
        let removals = self.room(&chain).map_or(&[][..], |room| &room.removals);
        let fits = match removals.len() {
            REMOVALS_MAX.. => removals.iter().any(|it| it.is_displacement),
            _ => self.check_room_capacity(&chain, source, Removal::BYTES).is_ok(),
        };
        if fits {
            let run = removal.run.filter(|_| refuses_process);
            let removal = Removal { is_displacement: true, is_by_operator: false, run, ..removal };
            self.store_removal(&chain, source, removal);
        }
    }

    fn store_removal(&mut self, chain: &ChainName, source: Source, removal: Removal) {
        self.edit_room(chain, source, |room| {
            if room.removals.len() >= REMOVALS_MAX {
                // Forget displacements first, and then a host's removals, so that a host cannot
                // push out an operator's removal by removing many members.
                let rank = |it: &Removal| {
                    (!it.is_displacement, it.is_by_operator, it.is_by_moderator, it.until)
                };
                let first = (0..room.removals.len()).min_by_key(|at| rank(&room.removals[*at]));
                room.removals.remove(first.unwrap_or_default());
            }
            room.removals.push(removal);
        });
    }

    pub(super) fn expulsion_notice(&self, removal: &Removal) -> RoomNotice {
        if removal.is_displacement {
            return RoomNotice::Displaced;
        }
        removal.authority().notice(&removal.reason, removal.banned_until.ms_since(self.now()))
    }

    /// Records that a client without any key has been told of its removal. All processes of such a
    /// client look alike, so it is refused only once; otherwise it could not rejoin even after a
    /// restart.
    pub(super) fn note_removal_told(&mut self, request: &SignIn) {
        let is_own =
            |it: &Removal| it.secret == request.secret && it.run == Some(ProgramRun::UNKNOWN);
        if let Some(at) =
            self.room(&request.chain).and_then(|it| it.removals.iter().position(is_own))
        {
            self.edit_room(&request.chain, request.source, |room| room.removals[at].run = None);
        }
    }
}
