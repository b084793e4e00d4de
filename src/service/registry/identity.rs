//! The keys of clients, and the cluster's key that certifies them (rules version 7).

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{BoundKeys, Serial, SignIn};
use crate::base::{
    ids::{SessionId, Socket, Timestamp},
    keys::PublicKeys,
    vicinity::Vicinity,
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

/// Omits the seed, because anyone who reads it can forge a certificate for any member.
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
    /// Combines a CONNECT with its verified keys.
    pub fn new(request: SignIn, keys: BoundKeys) -> Self {
        Self { request, keys }
    }
}

/// The data that an instance needs to sign a certificate and put it into a WELCOME.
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

/// The result of looking up the keys of a client id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyBinding {
    Bound(PublicKeys),
    Keyless,
    /// The client has left, or never belonged to the requester's chain.
    Gone,
    /// The id has not been issued yet, as far as this replica knows.
    Unassigned,
}

/// A SIGNAL or a PARCEL between two members that need not be neighbours. `session` is the
/// recipient's session.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AddressedSignal {
    pub(crate) session: SessionId,
    pub(crate) to: Serial,
    pub(crate) from: Serial,
    /// The sender's head. For a parcel it is a placeholder, because the address may be private.
    pub(crate) socket: Socket,
    pub(crate) data: String,
    /// Only the recipient's instance fills this in, so it is not sent to others.
    #[serde(skip)]
    pub(crate) vicinity: Vicinity,
}

/// Begins the data of a parcel. No client can send this character in a SIGNAL. So parcels need no
/// message of their own between instances, and an instance that does not know them passes them on
/// as signals, which every node ignores as malformed.
const PARCEL_MARK: char = '\u{1}';

impl AddressedSignal {
    /// Returns the data of a signal that carries a parcel.
    pub(crate) fn mark_parcel(parcel: &str) -> String {
        format!("{PARCEL_MARK}{parcel}")
    }

    /// Returns the parcel in a signal's data, if there is one.
    pub(crate) fn parcel_in(data: &str) -> Option<&str> {
        data.strip_prefix(PARCEL_MARK)
    }
}

/// Omits the data, which holds ICE and relay credentials.
impl fmt::Debug for AddressedSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { session, from, data, .. } = self;
        write!(f, "AddressedSignal({session}, {from:?}, {} bytes)", data.len())
    }
}
