//! A watch channel that wakes receivers in FIFO order. tokio's own picks a random order, which
//! would make simulations irreproducible.

use std::{pin::pin, sync::Arc};

use openraft::{
    OptionalSend, OptionalSync,
    async_runtime::{
        Watch, WatchReceiver, WatchSender,
        watch::{RecvError, SendError},
    },
};
use tokio::sync::{Notify, watch};

/// The implementation of openraft's `Watch` trait.
#[derive(Debug)]
pub struct OrderedWatch;

/// The sending half of the channel.
#[derive(Debug)]
pub struct Sender<T> {
    value: watch::Sender<T>,
    /// Declared after `value`, so that on drop the channel closes before the receivers are woken.
    notifier: ChangeNotifier,
}

/// The receiving half of the channel.
#[derive(Debug)]
pub struct Receiver<T> {
    value: watch::Receiver<T>,
    notifier: Arc<Notify>,
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), notifier: self.notifier.clone() }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), notifier: Arc::clone(&self.notifier) }
    }
}

/// Wakes the receivers after every change, and when a sender is dropped.
#[derive(Clone, Debug)]
struct ChangeNotifier(Arc<Notify>);

impl Drop for ChangeNotifier {
    fn drop(&mut self) {
        self.0.notify_waiters();
    }
}

impl Watch for OrderedWatch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = watch::Ref<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(first: T) -> (Sender<T>, Receiver<T>) {
        let (sender, receiver) = watch::channel(first);
        let notifier = Arc::new(Notify::new());
        let receiver = Receiver { value: receiver, notifier: Arc::clone(&notifier) };
        (Sender { value: sender, notifier: ChangeNotifier(notifier) }, receiver)
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<OrderedWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.value.send(value).map_err(|error| SendError(error.0))?;
        self.notifier.0.notify_waiters();
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let modified = self.value.send_if_modified(modify);
        if modified {
            self.notifier.0.notify_waiters();
        }
        modified
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.value.borrow()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver { value: self.value.subscribe(), notifier: Arc::clone(&self.notifier.0) }
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<OrderedWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            // Subscribe before checking, so that no change is missed in between.
            let mut notified = pin!(self.notifier.notified());
            notified.as_mut().enable();
            if self.value.borrow().has_changed() {
                self.value.mark_unchanged();
                return Ok(());
            }
            if self.value.has_changed().is_err() {
                return Err(RecvError(()));
            }
            notified.await;
        }
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.value.borrow()
    }

    fn borrow_and_update(&mut self) -> watch::Ref<'_, T> {
        self.value.borrow_and_update()
    }
}

#[cfg(test)]
mod tests {
    use std::{future::Future, time::Duration};

    use super::*;

    /// Awaits a future, and panics after 30 s.
    async fn with_timeout<T>(what: impl Future<Output = T>) -> T {
        tokio::time::timeout(Duration::from_secs(30), what).await.expect("it came in time")
    }

    #[tokio::test]
    async fn receivers_see_the_last_change_after_the_sender_is_dropped() {
        let (sender, mut first) = OrderedWatch::channel(1);
        let mut second = sender.subscribe();
        sender.send(2).unwrap();
        with_timeout(first.changed()).await.unwrap();
        assert_eq!(*first.borrow_watched(), 2);
        assert_eq!(*second.borrow_and_update(), 2);
        let waiting = tokio::spawn(async move { second.changed().await.is_err() });
        assert!(!sender.send_if_modified(|_| false));
        sender.send(3).unwrap();
        drop(sender);
        with_timeout(first.changed()).await.unwrap();
        assert!(with_timeout(first.changed()).await.is_err());
        assert!(!with_timeout(waiting).await.unwrap(), "it saw the last change");
    }

    #[tokio::test]
    async fn a_waiting_receiver_is_told_that_the_sender_is_gone() {
        let (sender, mut receiver) = OrderedWatch::channel(());
        let waiting = tokio::spawn(async move { receiver.changed().await.is_err() });
        tokio::task::yield_now().await;
        drop(sender);
        assert!(with_timeout(waiting).await.unwrap());
    }
}
