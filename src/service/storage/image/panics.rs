//! Keeps the panics of sled out of the log where they are expected. sled panics on some corrupt
//! bytes when it opens a database, and on a failing disk when it closes a database.

use std::{any::Any, ops::Deref, panic, sync::Once, thread};

use crate::base::log;

const THREAD_NAME: &str = "image-quiet";

/// Prepares a thread whose panics are logged only at the level `debug`. The caller reports what
/// such a panic means.
pub(super) fn quiet_thread() -> thread::Builder {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if thread::current().name() == Some(THREAD_NAME) {
                log::debug!(%info, "caught while opening or closing the image");
            } else {
                print(info);
            }
        }));
    });
    thread::Builder::new().name(THREAD_NAME.into())
}

/// Returns the text of a panic.
pub(super) fn panic_text(panic: &(dyn Any + Send)) -> &str {
    match (panic.downcast_ref::<&str>(), panic.downcast_ref::<String>()) {
        (Some(text), _) => text,
        (None, Some(text)) => text,
        (None, None) => "no reason given",
    }
}

/// A sled database whose `drop` does not panic. sled syncs once more there, and unwraps the result.
/// That failure loses nothing, because only the writer's own syncs count as durable.
pub(super) struct QuietDb(Option<(sled::Db, thread::Builder)>);

impl From<sled::Db> for QuietDb {
    fn from(db: sled::Db) -> Self {
        // `drop` may run during a panic, when the hook can no longer be installed.
        Self(Some((db, quiet_thread())))
    }
}

impl Deref for QuietDb {
    type Target = sled::Db;

    fn deref(&self) -> &sled::Db {
        &self.0.as_ref().expect("only `drop` takes the database").0
    }
}

impl Drop for QuietDb {
    fn drop(&mut self) {
        let Some((db, thread)) = self.0.take() else { return };
        if let Ok(Err(panic)) = thread.spawn(move || drop(db)).map(|it| it.join()) {
            log::warn!(error = panic_text(&*panic), "the image could not be closed");
        }
    }
}
