//! A web page's end of a link's pipe. The browser's own ICE finds its path; once it is open, it is
//! one more address for the direct checks. Each round of those has a new pipe.

use super::scope::AddressScope;
use crate::{
    base::ids::is_discard_only,
    client::core::{
        action::{Action, PipeAction, PipeId},
        link::spec::LinkRole,
    },
    wire::{
        description::LinkDescription,
        pipe::{CANDIDATES_MAX, PipeCandidate, PipeEnd},
    },
};

/// One pipe.
#[derive(Debug)]
pub(super) struct Pipe {
    id: PipeId,
    round: u32,
    /// As the browser has described it.
    pub(super) gathered: PipeEnd,
    /// What the peer may know of that.
    local: PipeEnd,
    /// What the caller was last told of the other end.
    remote: Option<PipeEnd>,
    /// How often it was told. A peer must not make it check addresses without end.
    updates: usize,
    pub(super) is_open: bool,
}

/// The current pipe of a link, if it has one.
#[derive(Debug, Default)]
pub(super) struct PipeSlot {
    pipe: Option<Box<Pipe>>,
    /// Plus the round, this is a pipe's id.
    first_id: u32,
}

impl PipeSlot {
    pub(super) fn seed(&mut self, random: u32) {
        self.first_id = random;
    }

    pub(super) fn get(&mut self, id: PipeId) -> Option<&mut Pipe> {
        self.pipe.as_deref_mut().filter(|pipe| pipe.id == id)
    }

    pub(super) fn describe(&self, round: u32) -> PipeEnd {
        let pipe = self.pipe.as_ref().filter(|pipe| pipe.round == round);
        pipe.map_or_default(|pipe| pipe.local.clone())
    }

    /// Opens and connects the pipe of this round if the peer has pipes too. Returns whether this
    /// end's description has changed.
    pub(super) fn drive(
        &mut self,
        remote: Option<&LinkDescription>,
        (round, role): (u32, LinkRole),
        scope: &AddressScope,
        actions: &mut Vec<Action>,
    ) -> bool {
        // Every page has a placeholder. The browser gathers while the descriptions are under way.
        if !remote.map_or(is_discard_only(scope.peer.ip()), |it| it.rtc.is_some()) {
            self.close(actions);
            return false;
        }
        let id = PipeId(self.first_id.wrapping_add(round));
        if self.get(id).is_none() {
            self.close(actions);
            let is_client = role == LinkRole::Initiator;
            actions.push(Action::Pipe(id, PipeAction::Open { is_client }));
        }
        let pipe = self.pipe.get_or_insert_with(|| {
            let (gathered, local) = Default::default();
            Box::new(Pipe { id, round, gathered, local, remote: None, updates: 0, is_open: false })
        });
        let remote = remote.filter(|_| !pipe.is_open);
        let Some(remote @ LinkDescription { rtc: Some(end), .. }) = remote else { return false };
        let lan = AddressScope::shared_lan(&pipe.gathered, end);
        let is_usable = |it: &PipeCandidate| scope.is_pipe_candidate(it, &lan);
        if remote.round == round
            && pipe.updates <= CANDIDATES_MAX
            && let Some(end) = end.filtered(is_usable)
            && pipe.remote.as_ref() != Some(&end)
        {
            pipe.remote = Some(end.clone());
            pipe.updates += 1;
            actions.push(Action::Pipe(id, PipeAction::Connect(Box::new(end))));
        }
        let local = pipe.gathered.filtered(is_usable);
        std::mem::replace(&mut pipe.local, local.unwrap_or_default()) != pipe.local
    }

    pub(super) fn close(&mut self, actions: &mut Vec<Action>) {
        actions.extend(self.pipe.take().map(|pipe| Action::Pipe(pipe.id, PipeAction::Close)));
    }
}
