//! A blocking client for the admin API, which finds a live instance among the addresses of
//! `--http-addr`.
//!
//! A read goes to the next address after any failure but a refusal. A change goes on only if it is
//! certain to have had no effect. Otherwise a repeated `set-state` could report a conflict with its
//! own write, and a repeated `close` could undo another operator's `open`.
//!
//! A proxy answers 502 both when its instance is stopped and when the instance dies in the middle
//! of a request. So a harmless probe precedes each change. It keeps the change away from an
//! instance that is already down, and only a fault during the request leaves the outcome unknown.
//! The answer to a probe also says where the instance keeps its own admin token, so every other
//! request that needs that token is probed for too.

use std::time::Duration;

use axum::{body::Bytes, http::Method};
use emnetchain_service::{
    config::Sources,
    ops::{
        api::{ApiMessage, Status},
        http::access::is_for_back_ends,
    },
};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::timeout;

use super::{
    endpoint::{AdminEndpoint, CallFailure, JsonResponse, runtime},
    failure::Failure,
};

/// How long a probe may be unanswered before the next address is probed as well.
const PROBE_HEAD_START: Duration = Duration::from_millis(500);

/// The instances that may serve a command.
#[derive(Debug)]
pub(super) enum AdminClient {
    /// Any address of these names, which are resolved again for each request.
    Any(Vec<AdminEndpoint>),
    /// For a request that is about the instance itself, such as `cluster drain`.
    Only(AdminEndpoint),
}

impl AdminClient {
    /// Returns a client for any of the configured instances.
    pub(super) fn new(sources: &Sources) -> Result<Self, Failure> {
        AdminEndpoint::list(sources).map(Self::Any)
    }

    /// Returns the addresses to try, in order. There is at least one.
    pub(super) fn endpoints(&self) -> Vec<AdminEndpoint> {
        match self {
            Self::Any(names) => names.iter().flat_map(AdminEndpoint::resolve).collect(),
            Self::Only(endpoint) => vec![endpoint.clone()],
        }
    }

    /// Chooses an instance for several requests that belong together.
    pub(super) fn choose(&self) -> Result<AdminEndpoint, Failure> {
        let mut search = InstanceSearch::new(self.endpoints(), true);
        runtime()?.block_on(search.next_live())
    }

    /// Sends a GET request.
    pub(super) fn get(&self, path: &str) -> Result<JsonResponse, Failure> {
        self.call(&Method::GET, path, &Bytes::new())
    }

    /// Returns `/status`, parsed and as received.
    pub(super) fn status(&self) -> Result<(Status, JsonResponse), Failure> {
        let response = self.get("/status")?;
        Ok((response.read()?, response))
    }

    /// Requests a change, and returns the instance's description of the outcome.
    pub(super) fn post(&self, path: &str, body: &impl Serialize) -> Result<String, Failure> {
        match self.post_for(path, body)? {
            ApiMessage::Done(done) => Ok(done),
            ApiMessage::Error(why) => Err(Failure::unavailable(why)),
        }
    }

    /// Requests a change, and returns the body of the response. After a failure nothing has
    /// changed, unless it is [in doubt](Failure::is_in_doubt).
    pub(super) fn post_for<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Failure> {
        let body = serde_json::to_vec(body).map_err(Failure::usage)?;
        self.call(&Method::POST, path, &body.into())?.read().map_err(Failure::in_doubt)
    }

    fn call(&self, method: &Method, path: &str, body: &Bytes) -> Result<JsonResponse, Failure> {
        let is_change = method != Method::GET;
        let needs_token = is_change || is_for_back_ends(path);
        let mut search = InstanceSearch::new(self.endpoints(), needs_token);
        runtime()?.block_on(async {
            loop {
                let endpoint = search.next_live().await?;
                match endpoint.call(method.clone(), path, body.clone()).await {
                    Ok(response) => return Ok(response),
                    Err(CallFailure::Refused(why)) => return Err(why),
                    Err(CallFailure::InDoubt(why)) if is_change => return Err(why.in_doubt()),
                    Err(CallFailure::InDoubt(why) | CallFailure::Unserved(why)) => {
                        search.failures.push(why);
                    }
                }
            }
        })
    }
}

/// The addresses that one request has yet to try, and why the others have failed.
struct InstanceSearch {
    /// An entry becomes `None` when it is chosen, or when its probe fails.
    untried: Vec<Option<AdminEndpoint>>,
    failures: Vec<Failure>,
    needs_token: bool,
}

impl InstanceSearch {
    fn new(endpoints: Vec<AdminEndpoint>, needs_token: bool) -> Self {
        Self {
            untried: endpoints.into_iter().map(Some).collect(),
            failures: Vec::new(),
            needs_token,
        }
    }

    /// Returns the first untried address that answers a probe. The probes overlap, so a host that
    /// hangs costs only its head start, and a slow instance still gets the full timeout.
    async fn next_live(&mut self) -> Result<AdminEndpoint, Failure> {
        // A view with no alternative gains nothing from a probe.
        if !self.needs_token
            && let [only] = &mut self.untried[..]
            && let Some(only) = only.take()
        {
            return Ok(only);
        }
        let waiting = self.untried.clone().into_iter().enumerate();
        let mut waiting = waiting.filter_map(|(index, endpoint)| Some((index, endpoint?)));
        let mut probes = FuturesUnordered::new();
        loop {
            if let Some((index, endpoint)) = waiting.next() {
                probes.push(async move { (index, endpoint.probe().await) });
            }
            let Ok(finished) = timeout(PROBE_HEAD_START, probes.next()).await else { continue };
            let Some((index, result)) = finished else {
                return Err(Failure::combined(&self.failures));
            };
            self.untried[index] = None;
            match result {
                Ok(endpoint) => return Ok(endpoint),
                Err(why) => self.failures.push(why),
            }
        }
    }
}
