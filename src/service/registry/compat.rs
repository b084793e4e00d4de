//! Paths and names of earlier releases.

pub use super::ChainOrder as Order;
use super::Registry;
pub use super::{
    AfterSend as Then, BackEndAction as OrderAction, BackEndCommand as RoomOrder,
    CloseReason as Why, ConnectionState as Line, EventKind as What, EventLog as History,
    JoinPolicy as Terms, LastSent as LastWord, MemberAction as RoomAction,
    MemberCommand as RoomCommand, Notification as News, OperatorAction as OperationAction,
    OperatorCommand as ChainOperation, PartnerUpdate as PartnerNews, PendingRef as AskRef,
    PendingRequest as Ask, RegistryAndLog as Look, RegistryEvent as Note,
    SessionEffect as IceEffect, UnlinkedReason as Lack, WindowEntry as Place,
};
use crate::base::ids::{Incarnation, InstanceId};

impl Registry {
    /// The former name of [`Self::instances_with_sessions`].
    pub fn instances_that_hold_asks(&self) -> Vec<(InstanceId, Incarnation)> {
        self.instances_with_sessions()
    }
}
