//! Fills a batch with the items that are already pending, without a timer.

use tokio::{sync::mpsc, task::yield_now};

/// The most times that `gather` yields to other tasks. This bounds the delay of a batch's first
/// item on an instance that is never idle.
const ROUNDS_MAX: usize = 8;

/// Yields to the other ready tasks, and moves the items that they queue into `batch`, until they
/// queue nothing more, the batch has `max` items, or this has yielded `ROUNDS_MAX` times. Otherwise
/// each item would get an entry or a packet of its own.
pub(super) async fn gather<T>(queue: &mut mpsc::Receiver<T>, batch: &mut Vec<T>, max: usize) {
    for _ in 0..ROUNDS_MAX {
        let before = batch.len();
        yield_now().await;
        batch.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(max - before));
        if batch.len() == before {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the size of the batch that is gathered from a task which queues `items` items, and
    /// yields after each.
    async fn gathered(items: usize, max: usize) -> usize {
        let (sender, mut queue) = mpsc::channel(64);
        tokio::spawn(async move {
            for item in 0..items {
                sender.send(item).await.unwrap();
                yield_now().await;
            }
        });
        let mut batch = Vec::new();
        gather(&mut queue, &mut batch, max).await;
        batch.len()
    }

    #[tokio::test]
    async fn gather_collects_pending_items_up_to_its_limits() {
        assert_eq!(gathered(0, 64).await, 0);
        assert_eq!(gathered(3, 64).await, 3);
        assert_eq!(gathered(5, 2).await, 2);
        assert_eq!(gathered(50, 64).await, ROUNDS_MAX);
    }
}
