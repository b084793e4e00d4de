//! The keys of clients, and the cluster's key that certifies them (rules version 7).

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{BoundKeys, Serial, SignIn};
use crate::base::{
    ids::{SessionId, Socket, Timestamp},
    keys::PublicKeys,
};

/// The seed of the Ed25519 key with which every instance signs certificates.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuerSeed(pub(crate) [u8; 32]);

impl IssuerSeed {
    /// Creates a seed. The bytes must be random.
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }
}

/// Whoever reads the seed can forge any member.
impl fmt::Debug for IssuerSeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("IssuerSeed(..)")
    }
}

/// A CONNECT and the IDENTIFY that followed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct IdentifiedSignIn {
    /// The CONNECT.
    pub request: SignIn,
    /// The keys, whose proof the instance has checked.
    pub keys: BoundKeys,
}

impl IdentifiedSignIn {
    /// Joins the two.
    pub fn new(request: SignIn, keys: BoundKeys) -> Self {
        Self { request, keys }
    }
}

/// What an instance needs to put a certificate into a WELCOME.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Certification {
    /// The index of the WELCOME in [`super::Applied::effects`].
    pub(crate) effect: usize,
    pub(crate) issuer: IssuerSeed,
    pub(crate) keys: PublicKeys,
    pub(crate) at: Timestamp,
    pub(crate) is_strict: bool,
    pub(crate) has_grace: bool,
}

/// What the registry knows about the keys of an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyBinding {
    Bound(PublicKeys),
    Keyless,
    /// It has left, or never was a client of the asker's chain.
    Gone,
    Unassigned,
}

/// A SIGNAL between two members that need not be neighbours, in its recipient's terms.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AddressedSignal {
    pub(crate) session: SessionId,
    pub(crate) to: Serial,
    pub(crate) from: Serial,
    /// The sender's head.
    pub(crate) socket: Socket,
    pub(crate) data: String,
}

/// Omits the data, which holds ICE and relay credentials.
impl fmt::Debug for AddressedSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { session, from, data, .. } = self;
        write!(f, "AddressedSignal({session}, {from:?}, {} bytes)", data.len())
    }
}
