//! `GET /metrics`. Rendering costs about a thousand times as much as `/livez` and needs no
//! authentication by default, so concurrent scrapes share one rendering.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    body::Bytes,
    extract::State,
    http::{StatusCode, header},
    response::Response,
};
use tokio::{
    sync::Mutex,
    task::{JoinError, spawn_blocking},
    time::sleep,
};

use super::{HttpSources, no_store, route::ApiRoute};
use crate::base::clock;

/// Minimum interval between two renderings.
const RENDER_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// The last rendered page, and when its rendering started.
#[derive(Clone, Debug, Default)]
pub(super) struct ScrapeCache(Arc<Mutex<Option<(Instant, Bytes)>>>);

impl ScrapeCache {
    /// Returns a page whose rendering started after this call, so that it reflects everything the
    /// caller did before. Rendering runs on a blocking thread, so that it delays no client.
    ///
    /// # Errors
    /// If the runtime is shutting down.
    async fn next(
        &self,
        render: impl FnOnce() -> String + Send + 'static,
    ) -> Result<Bytes, JoinError> {
        let asked = clock::now();
        let mut last = Arc::clone(&self.0).lock_owned().await;
        if let Some((begun, page)) = &*last {
            if *begun > asked {
                return Ok(page.clone());
            }
            sleep(RENDER_INTERVAL_MIN.saturating_sub(clock::now() - *begun)).await;
        }
        // The task holds the lock until it finishes, even if the request is cancelled.
        spawn_blocking(move || {
            let begun = clock::now();
            let page = Bytes::from(render());
            *last = Some((begun, page.clone()));
            page
        })
        .await
    }
}

pub(super) fn routes() -> Vec<ApiRoute> {
    let route = ApiRoute::get("/metrics", "getMetrics", metrics)
        .summary("Get Prometheus metrics")
        .text(200, "text/plain", "Text exposition format 0.0.4; see deploy/metrics.md.")
        .empty(503, "The instance is shutting down.");
    vec![route]
}

async fn metrics(State(sources): State<HttpSources>) -> Response {
    let HttpSources { backend, metrics, scrape_cache, .. } = sources;
    let render = move || {
        backend.refresh();
        metrics.render()
    };
    let kind = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
    match scrape_cache.next(render).await {
        Ok(page) => no_store((kind, page)),
        Err(_) => no_store(StatusCode::SERVICE_UNAVAILABLE),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn a_cancelled_scrape_does_not_allow_a_concurrent_render() {
        let (last, (begun, is_begun)) = (ScrapeCache::default(), std::sync::mpsc::channel());
        let (go_on, is_released) = std::sync::mpsc::channel();
        let render = move || {
            begun.send(()).unwrap();
            is_released.recv().unwrap();
            "first".to_owned()
        };
        let reader = tokio::spawn({
            let last = last.clone();
            async move { last.next(render).await }
        });
        spawn_blocking(move || is_begun.recv().unwrap()).await.unwrap();
        reader.abort();
        assert!(reader.await.unwrap_err().is_cancelled());
        let mut next = Box::pin(last.next(|| "second".to_owned()));
        assert!(futures_util::poll!(&mut next).is_pending() && last.0.try_lock().is_err());
        go_on.send(()).unwrap();
        assert_eq!(next.await.unwrap(), "second");
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_scrapes_do_not_delay_a_waiting_scrape() {
        let last = ScrapeCache::default();
        last.next(|| "first".to_owned()).await.unwrap();
        let since = clock::now();
        let read = || {
            let last = last.clone();
            tokio::spawn(async move {
                last.next(|| "shared".to_owned()).await.unwrap();
                clock::now() - since
            })
        };
        let (hasty, patient) = ([(); 5].map(|()| read()), read());
        for reader in hasty {
            sleep(RENDER_INTERVAL_MIN / 2 - Duration::from_millis(2)).await;
            reader.abort();
        }
        assert_eq!(patient.await.unwrap(), RENDER_INTERVAL_MIN);
    }

    #[tokio::test(start_paused = true)]
    async fn readers_in_a_crowd_share_pages_that_are_newer_than_their_questions() {
        let last = ScrapeCache::default();
        let since = clock::now();
        assert_eq!(last.next(|| "1".to_owned()).await.unwrap(), "1");
        assert_eq!(clock::now(), since, "a lone reader does not wait");
        let next = last.next(|| "2".to_owned()).await.unwrap();
        assert_eq!(next, "2", "what was done meanwhile is in it");
        assert_eq!(clock::now() - since, RENDER_INTERVAL_MIN);
        let crowd = (0..100).map(|_| last.next(|| "shared".to_owned()));
        let shared =
            |page: &Result<Bytes, JoinError>| page.as_ref().is_ok_and(|page| page == "shared");
        assert!(join_all(crowd).await.iter().all(shared));
        assert_eq!(clock::now() - since, 2 * RENDER_INTERVAL_MIN);
    }
}
