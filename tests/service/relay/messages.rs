//! The TURN messages of a client, without IO. The unit tests and the benchmark share this file.

#![allow(dead_code, reason = "each of them uses a part")]

use std::net::SocketAddr;

use turn_client_proto::types::{
    attribute::{
        ChannelNumber, Data, Lifetime, RequestedTransport, XorPeerAddress, XorRelayedAddress,
    },
    channel::ChannelData,
    message::{ALLOCATE, CHANNEL_BIND, CREATE_PERMISSION, REFRESH, SEND},
    stun::{
        attribute::{ErrorCode, Nonce, Realm, Username},
        message::{IntegrityAlgorithm, LongTermKeyCredentials, Message, MessageWriteVec},
        prelude::*,
    },
};

pub(crate) const CHANNEL: u16 = 0x4001;

/// The code that stands for a success response.
pub(crate) const SUCCESS: u16 = 0;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Ask {
    Allocate,
    Refresh(u32),
    Permit(SocketAddr),
    Bind(u16, SocketAddr),
}

impl Ask {
    pub(crate) fn unsigned(self) -> MessageWriteVec {
        let method = match self {
            Self::Allocate => ALLOCATE,
            Self::Refresh(_) => REFRESH,
            Self::Permit(_) => CREATE_PERMISSION,
            Self::Bind(..) => CHANNEL_BIND,
        };
        let mut request = Message::builder_request(method, MessageWriteVec::new());
        let id = request.transaction_id();
        match self {
            Self::Allocate => request.add_attribute(&RequestedTransport::new(17)),
            Self::Refresh(seconds) => request.add_attribute(&Lifetime::new(seconds)),
            Self::Permit(peer) => request.add_attribute(&XorPeerAddress::new(peer, id)),
            Self::Bind(channel, peer) => {
                request.add_attribute(&ChannelNumber::new(channel)).unwrap();
                request.add_attribute(&XorPeerAddress::new(peer, id))
            }
        }
        .unwrap();
        request
    }
}

/// A credential, and the realm and nonce of the last challenge.
#[derive(Clone, Debug)]
pub(crate) struct Signer {
    pub(crate) user: String,
    pub(crate) pass: String,
    challenge: Option<(Realm, Nonce)>,
}

impl Signer {
    pub(crate) fn new(user: &str, pass: &str) -> Self {
        Self { user: user.to_owned(), pass: pass.to_owned(), challenge: None }
    }

    /// Serialises a request, and signs it if the server has sent a challenge.
    pub(crate) fn sign(&self, mut request: MessageWriteVec) -> Vec<u8> {
        if let Some((realm, nonce)) = &self.challenge {
            request.add_attribute(&Username::new(&self.user).unwrap()).unwrap();
            request.add_attribute(realm).unwrap();
            request.add_attribute(nonce).unwrap();
            let (user, pass) = (self.user.clone(), self.pass.clone());
            let key = LongTermKeyCredentials::new(user, pass, realm.realm().to_owned());
            request.add_message_integrity(&key.into(), IntegrityAlgorithm::Sha1).unwrap();
        }
        request.finish()
    }

    /// Sends a request through `exchange`, retrying once on a new challenge. Returns the response.
    pub(crate) fn ask(&mut self, ask: Ask, mut exchange: impl FnMut(&[u8]) -> Vec<u8>) -> Vec<u8> {
        let response = exchange(&self.sign(ask.unsigned()));
        let message = Message::from_bytes(&response).unwrap();
        let challenge = message.attribute().ok().zip(message.attribute().ok());
        if challenge.is_none() || challenge == self.challenge {
            return response;
        }
        self.challenge = challenge;
        exchange(&self.sign(ask.unsigned()))
    }
}

pub(crate) fn code(response: &[u8]) -> u16 {
    let message = Message::from_bytes(response).unwrap();
    assert!(message.is_response());
    message.attribute::<ErrorCode>().map_or(SUCCESS, |error| error.code())
}

#[track_caller]
pub(crate) fn relayed(response: &[u8]) -> SocketAddr {
    assert_eq!(code(response), SUCCESS);
    let message = Message::from_bytes(response).unwrap();
    message.attribute::<XorRelayedAddress>().unwrap().addr(message.transaction_id())
}

/// Returns a padded ChannelData message.
pub(crate) fn channel_data(payload: &[u8]) -> Vec<u8> {
    let length = u16::try_from(payload.len()).unwrap();
    let mut message = [&CHANNEL.to_be_bytes(), &length.to_be_bytes(), payload].concat();
    message.resize(message.len().next_multiple_of(4), 0);
    message
}

pub(crate) fn send_indication(peer: SocketAddr, payload: &[u8]) -> Vec<u8> {
    let mut message = Message::builder_indication(SEND, MessageWriteVec::new());
    message.add_attribute(&XorPeerAddress::new(peer, message.transaction_id())).unwrap();
    message.add_attribute(&Data::new(payload)).unwrap();
    message.finish()
}

/// Returns the payload of ChannelData or of a Data indication.
pub(crate) fn payload(message: &[u8]) -> Option<Vec<u8>> {
    if let Ok(data) = ChannelData::parse(message) {
        return Some(data.data().to_vec());
    }
    Some(Message::from_bytes(message).unwrap().attribute::<Data<'_>>().ok()?.data().to_vec())
}
