//! Typed requests: a trait that ties each request to the type of its response.

use std::time::Duration;

use super::{BootstrapAnswer, CallError, Change, Link, Response, RpcRequest, hello::PeerFacts};
use crate::{registry::query::search::FoundRefusal, storage::Digests};

/// A request with one kind of answer.
pub trait Question: Sized {
    /// The answer.
    type Answer;

    /// Returns the request.
    fn request(self) -> RpcRequest;

    /// Returns the answer in a response; `None` if it is another kind of response.
    fn answer(response: Response) -> Option<Self::Answer>;

    /// Sends the request over a link and waits for its response, with a timeout.
    ///
    /// # Errors
    /// If there is no response, or it has the wrong type.
    fn over(
        self,
        link: &Link,
        within: Duration,
    ) -> impl Future<Output = Result<Self::Answer, CallError>> + Send {
        let request = self.request();
        async move {
            let response = link.call(&request, within).await?;
            Self::answer(response).ok_or(CallError::Mismatched)
        }
    }
}

/// A joining instance requests the bootstrap state of another.
#[derive(Clone, Copy, Debug)]
pub struct Introduce;

impl Question for Introduce {
    type Answer = BootstrapAnswer;

    fn request(self) -> RpcRequest {
        RpcRequest::Introduce
    }

    fn answer(response: Response) -> Option<BootstrapAnswer> {
        if let Response::Introduced(standing) = response { Some(standing) } else { None }
    }
}

/// Two instances exchange their current facts.
impl Question for PeerFacts {
    type Answer = Self;

    fn request(self) -> RpcRequest {
        RpcRequest::Announce(self)
    }

    fn answer(response: Response) -> Option<Self> {
        if let Response::Announced(facts) = response { Some(facts) } else { None }
    }
}

/// The leader changes the cluster, and responds with a message for the operator.
impl Question for Change {
    type Answer = String;

    fn request(self) -> RpcRequest {
        RpcRequest::Change(self)
    }

    fn answer(response: Response) -> Option<String> {
        if let Response::Changed(done) = response { Some(done) } else { None }
    }
}

/// A request for the digests of another instance's registry.
#[derive(Clone, Copy, Debug)]
pub struct AskDigests;

impl Question for AskDigests {
    type Answer = Digests;

    fn request(self) -> RpcRequest {
        RpcRequest::Digests
    }

    fn answer(response: Response) -> Option<Digests> {
        if let Response::Digests(digests) = response { Some(digests) } else { None }
    }
}

/// A request for the refusals of another instance that match a text.
#[derive(Clone, Debug)]
pub struct AskRefusals(pub String);

impl Question for AskRefusals {
    type Answer = Vec<FoundRefusal>;

    fn request(self) -> RpcRequest {
        RpcRequest::Refusals(self.0)
    }

    fn answer(response: Response) -> Option<Self::Answer> {
        if let Response::Refusals(found) = response { Some(found) } else { None }
    }
}
