//! The pipe of a link between two web pages. The browsers' own ICE finds its path; once it is open,
//! it is one more address for the direct checks. Each round of those has a new pipe.

use std::net::SocketAddr;

use super::scope::AddressScope;
use crate::{
    client::core::{
        action::{Action, PipeAction, PipeId},
        link::spec::LinkRole,
    },
    wire::{
        description::LinkDescription,
        pipe::{CANDIDATES_MAX, PipeEnd},
    },
};

/// One pipe.
#[derive(Debug)]
pub(super) struct Pipe {
    id: PipeId,
    round: u32,
    local: PipeEnd,
    /// What the caller was last told of the other end.
    remote: Option<PipeEnd>,
    /// How often it was told. A peer must not make it check addresses without end.
    updates: usize,
    pub(super) is_open: bool,
}

impl Pipe {
    /// Returns whether the description has changed.
    pub(super) fn set_local(&mut self, end: &PipeEnd, scope: &AddressScope) -> bool {
        let end = end.filtered(|it| scope.is_pipe_candidate(it)).unwrap_or_default();
        std::mem::replace(&mut self.local, end) != self.local
    }
}

/// The current pipe of a link, if it has one.
#[derive(Debug, Default)]
pub(super) struct PipeSlot {
    pipe: Option<Box<Pipe>>,
    /// Plus the round, this is a pipe's id.
    first_id: Option<u32>,
}

impl PipeSlot {
    pub(super) fn seed(&mut self, random: u32) {
        self.first_id.get_or_insert(random);
    }

    pub(super) fn get(&mut self, id: PipeId) -> Option<&mut Pipe> {
        self.pipe.as_deref_mut().filter(|pipe| pipe.id == id)
    }

    pub(super) fn describe(&self, round: u32) -> PipeEnd {
        let pipe = self.pipe.as_ref().filter(|pipe| pipe.round == round);
        pipe.map(|pipe| pipe.local.clone()).unwrap_or_default()
    }

    /// Opens and connects the pipe of this round if the peer is a page too. Returns its address
    /// once it is open.
    pub(super) fn drive(
        &mut self,
        remote: &LinkDescription,
        (round, role): (u32, LinkRole),
        scope: &AddressScope,
        actions: &mut Vec<Action>,
    ) -> Option<SocketAddr> {
        let (end, id) = (remote.rtc.as_ref()?, PipeId(self.first_id?.wrapping_add(round)));
        if self.get(id).is_none() {
            self.close(actions);
            let is_client = role == LinkRole::Initiator;
            actions.push(Action::Pipe(id, PipeAction::Open { is_client }));
        }
        let pipe = self.pipe.get_or_insert_with(|| {
            let local = PipeEnd::default();
            Box::new(Pipe { id, round, local, remote: None, updates: 0, is_open: false })
        });
        if !pipe.is_open
            && remote.round == round
            && pipe.updates <= CANDIDATES_MAX
            && let Some(end) = end.filtered(|it| scope.is_pipe_candidate(it))
            && pipe.remote.as_ref() != Some(&end)
        {
            (pipe.remote, pipe.updates) = (Some(end.clone()), pipe.updates + 1);
            actions.push(Action::Pipe(id, PipeAction::Connect(Box::new(end))));
        }
        pipe.is_open.then(|| id.address())
    }

    pub(super) fn close(&mut self, actions: &mut Vec<Action>) {
        actions.extend(self.pipe.take().map(|pipe| Action::Pipe(pipe.id, PipeAction::Close)));
    }
}
