//! Batches by what is pending, without a timer.

use tokio::{sync::mpsc, task::yield_now};

/// Bounds the delay of a batch's first item on an instance that is never idle.
const ROUNDS_MAX: usize = 8;

/// Lets the other tasks that are ready run, and adds what they queue to a batch, until they add
/// nothing or it has `max` items. Otherwise each would get an entry or a packet of its own.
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

    /// Returns what is gathered from a task that queues so many items, one in each of its turns.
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
    async fn it_takes_what_ready_tasks_queue_within_its_bounds() {
        assert_eq!(gathered(0, 64).await, 0);
        assert_eq!(gathered(3, 64).await, 3);
        assert_eq!(gathered(5, 2).await, 2);
        assert_eq!(gathered(50, 64).await, ROUNDS_MAX);
    }
}
