//! Members, their ids, and the two sides of a node, as C sees them.

use emnetchain_client::client::{Member, MemberId, Part};

use crate::{error::Failure, text::emnet_text};

/// A member's id. The id 17 is "n17" in the other languages and in the service's logs.
#[derive(Clone, Copy, Debug)]
#[repr(transparent)]
pub struct emnet_id(u64);

impl Default for emnet_id {
    /// `EMNET_NOBODY`, which `cbindgen.toml` defines.
    fn default() -> Self {
        Self(u64::MAX)
    }
}

impl emnet_id {
    pub(crate) fn new(id: impl Into<Option<MemberId>>) -> Self {
        id.into().map_or_default(|id| Self(id.number()))
    }

    pub(crate) fn member(self) -> Result<MemberId, Failure> {
        MemberId::from_number(self.0).ok_or_else(|| Failure::invalid("the id is EMNET_NOBODY"))
    }
}

/// A node that the service counts as present in the room.
#[derive(Debug)]
#[repr(C)]
pub struct emnet_member {
    /// Its id.
    id: emnet_id,
    /// The name that it chose, which is neither unique nor verified.
    name: emnet_text,
    /// The data that it joined with, or has set since.
    data: emnet_text,
    /// The key that it signs with.
    key: emnet_text,
    /// The user that its access token names, as the service has verified it; or empty.
    user: emnet_text,
    /// Whether its token lets it remove members and close the room: 1 always, 0 never, and -1 while
    /// it is the host.
    moderate: i8,
    /// Whether its user has only one seat in the room, which a newer node takes over.
    is_exclusive: bool,
    /// Whether it is silent, and remains a member only because of its grace.
    is_away: bool,
    /// Whether its token lets it write the room's state without being the host.
    may_write: bool,
}

impl emnet_member {
    pub(crate) fn new(member: Member) -> Box<Self> {
        Box::new(Self {
            id: emnet_id::new(member.id),
            name: emnet_text::new(member.name),
            data: emnet_text::new(member.data),
            key: emnet_text::or_empty(member.key),
            user: emnet_text::or_empty(member.user),
            moderate: member.grants.moderate.map_or(-1, i8::from),
            is_exclusive: member.grants.exclusive,
            is_away: member.is_away,
            may_write: member.grants.write,
        })
    }
}

/// One of a node's two neighbours in the chain.
#[derive(Clone, Copy, Debug, Default)]
#[repr(i32)]
pub enum emnet_side {
    /// The event is not about a neighbour.
    #[default]
    EMNET_NO_SIDE = 0,
    /// The neighbour that joined earlier.
    EMNET_TAIL = 1,
    /// The neighbour that joined later.
    EMNET_HEAD = 2,
}

impl emnet_side {
    pub(crate) fn new(part: Part) -> Self {
        if part == Part::Head { Self::EMNET_HEAD } else { Self::EMNET_TAIL }
    }

    pub(crate) fn parse(side: i32) -> Result<Part, Failure> {
        let part = [Part::Tail, Part::Head].into_iter().find(|it| Self::new(*it) as i32 == side);
        part.ok_or_else(|| Failure::invalid(format!("{side} is neither EMNET_TAIL nor EMNET_HEAD")))
    }
}
