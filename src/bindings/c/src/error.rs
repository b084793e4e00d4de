//! Result codes, each thread's last message, and the guard that keeps panics from C.

use std::{
    borrow::Cow,
    cell::RefCell,
    error::Error as _,
    ffi::c_char,
    panic::{AssertUnwindSafe, catch_unwind},
};

use emnetchain_client::{
    OverLimit,
    client::{CloseMode, DeliveryError, JoinFailed, MembersError, RoomError, SendError},
};

use self::emnet_result::*;

/// The outcome of a function or a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(i32)]
pub enum emnet_result {
    /// Success.
    #[default]
    EMNET_OK = 0,
    /// The timeout has passed without an event, an answer or space in the send buffer. The function
    /// has had no effect, so try again later. This is never the outcome of a finished call.
    EMNET_AGAIN = 1,
    /// An argument is wrong: NULL, text that is not UTF-8, a bad URL, an unknown option, or a node
    /// or a call that this process has inherited by fork(). Also a token for a public address, if
    /// the URL neither begins with emnets:// nor has ?insecure.
    EMNET_INVALID = 2,
    /// A message or a value is over its limit.
    EMNET_TOO_LARGE = 3,
    /// The node is leaving, or has ended. EMNET_EVENT_ENDED has the cause.
    EMNET_ENDED = 4,
    /// The service has refused or removed the node, and a retry cannot succeed.
    EMNET_REFUSED = 5,
    /// The host of the URL does not exist.
    EMNET_UNKNOWN_HOST = 6,
    /// The operating system has denied a socket, a thread or the secret file.
    EMNET_SYSTEM = 7,
    /// A bug in the library. Free the node, and please report the message.
    EMNET_INTERNAL = 8,
    /// This node has no link to that member at present.
    EMNET_NO_LINK = 9,

    /// Flush: a recipient has missed messages, because it was absent for too long or did not read.
    EMNET_LOST = 20,
    /// Flush: a recipient has left, or never was in the room.
    EMNET_NOT_RECEIVED = 21,
    /// Flush: there was no other member.
    EMNET_ALONE = 22,
    /// The outcome is unknown: messages may still arrive, or a change of the room may still happen.
    EMNET_UNCONFIRMED = 23,

    /// Room: this node is not the host, or not in that epoch.
    EMNET_NOT_HOST = 40,
    /// Room: the state has another version by now.
    EMNET_CONFLICT = 41,
    /// Room: no other member has that id.
    EMNET_NO_SUCH_MEMBER = 42,
    /// Room: an access token or the application's back end forbids the change.
    EMNET_FORBIDDEN = 43,
    /// Room: the service holds as much room data as it may.
    EMNET_FULL = 44,
    /// Too many calls are under way. Try again later.
    EMNET_BUSY = 45,
    /// The service's operator has switched the member list or room state off.
    EMNET_DISABLED = 46,
    /// The service is too old for this call.
    EMNET_UNSUPPORTED = 47,
    /// The service could not be reached for 15 seconds. The node keeps trying to reach it.
    EMNET_UNAVAILABLE = 48,

    /// Request: the recipient has rejected it. emnet_last_error() has the recipient's reason.
    EMNET_REJECTED = 60,
    /// Request: no answer has come in time.
    EMNET_TIMEOUT = 61,
    /// Request: the recipient has left or restarted, or never was in the room.
    EMNET_GONE = 62,
    /// Request: the recipient takes no requests.
    EMNET_NO_HANDLER = 63,
}

impl emnet_result {
    /// Returns the name without its prefix, which is the `code` of an event with this result.
    pub(crate) fn name(self) -> String {
        format!("{self:?}").split_off("EMNET_".len())
    }
}

/// A result other than `EMNET_OK`, with its message.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) code: emnet_result,
    /// Static for `EMNET_AGAIN`, so that an empty poll allocates nothing.
    pub(crate) text: Cow<'static, str>,
}

impl Failure {
    pub(crate) fn new(code: emnet_result, text: impl Into<Cow<'static, str>>) -> Self {
        Self { code, text: text.into() }
    }

    pub(crate) fn invalid(text: impl ToString) -> Self {
        Self::new(EMNET_INVALID, text.to_string())
    }

    pub(crate) fn again(text: &'static str) -> Self {
        Self::new(EMNET_AGAIN, text)
    }

    pub(crate) fn ended() -> Self {
        Self::new(EMNET_ENDED, "the node is leaving or has ended; its last event has the cause")
    }

    /// The failure of a function after the program has ended the node.
    pub(crate) fn closed(mode: CloseMode) -> Self {
        let function = if mode == CloseMode::Detach { "emnet_detach" } else { "emnet_leave" };
        let text =
            format!("the program has ended this node with {function}(); join with a new node");
        Self::new(EMNET_ENDED, text)
    }

    pub(crate) fn crashed() -> Self {
        Self::new(EMNET_INTERNAL, emnetchain_guest::with_last_panic("the node has crashed"))
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::new(EMNET_SYSTEM, format!("cannot start the node's thread: {error}"))
    }
}

impl From<JoinFailed> for Failure {
    fn from(error: JoinFailed) -> Self {
        let code = match error {
            JoinFailed::Url(_) | JoinFailed::Trust(_) => EMNET_INVALID,
            JoinFailed::TooMuch(_) => EMNET_TOO_LARGE,
            JoinFailed::Name { .. } => EMNET_UNKNOWN_HOST,
            JoinFailed::Secret { .. } | JoinFailed::System(_) => EMNET_SYSTEM,
        };
        let cause = error.source().map_or_default(|cause| format!(": {cause}"));
        Self::new(code, format!("{error}{cause}"))
    }
}

impl From<SendError> for Failure {
    fn from(error: SendError) -> Self {
        match error {
            SendError::TooLarge { .. } => Self::new(EMNET_TOO_LARGE, error.to_string()),
            SendError::Full => Self::again("the send buffer is full"),
            SendError::Crashed => Self::crashed(),
            SendError::Ended | _ => Self::ended(),
        }
    }
}

impl From<DeliveryError> for Failure {
    fn from(error: DeliveryError) -> Self {
        let code = match error {
            DeliveryError::Lost { .. } => EMNET_LOST,
            DeliveryError::NotReceived { .. } => EMNET_NOT_RECEIVED,
            DeliveryError::Alone { .. } => EMNET_ALONE,
            DeliveryError::NotConfirmed { .. } | DeliveryError::Unconfirmed => EMNET_UNCONFIRMED,
            DeliveryError::Crashed => return Self::crashed(),
            DeliveryError::Aborted | _ => EMNET_INTERNAL,
        };
        Self::new(code, error.to_string())
    }
}

impl From<RoomError> for Failure {
    fn from(error: RoomError) -> Self {
        let code = match error {
            RoomError::NotHost => EMNET_NOT_HOST,
            RoomError::Conflict => EMNET_CONFLICT,
            RoomError::NoSuchMember => EMNET_NO_SUCH_MEMBER,
            RoomError::TooLarge => EMNET_TOO_LARGE,
            RoomError::Full => EMNET_FULL,
            RoomError::Busy => EMNET_BUSY,
            RoomError::Disabled => EMNET_DISABLED,
            RoomError::Unsupported => EMNET_UNSUPPORTED,
            RoomError::Unavailable => EMNET_UNAVAILABLE,
            RoomError::Unconfirmed => EMNET_UNCONFIRMED,
            RoomError::Ended => EMNET_ENDED,
            RoomError::Crashed => return Self::crashed(),
            RoomError::Forbidden => EMNET_FORBIDDEN,
            RoomError::NeedsTls => EMNET_INVALID,
            RoomError::TokenTooLarge => EMNET_TOO_LARGE,
            // Clippy fails here when the client gains an error.
            _ => EMNET_INTERNAL,
        };
        Self::new(code, error.to_string())
    }
}

impl From<OverLimit> for Failure {
    fn from(value: OverLimit) -> Self {
        Self::new(EMNET_TOO_LARGE, value.to_string())
    }
}

impl From<MembersError> for Failure {
    fn from(error: MembersError) -> Self {
        Self::new(Self::from(RoomError::from(error)).code, error.to_string())
    }
}

thread_local! {
    /// An array needs no destructor. So it also works in `atexit` handlers and the destructors of
    /// static C++ objects, which run after those of thread-local values.
    static LAST_ERROR: RefCell<[u8; 512]> = const { RefCell::new([0; 512]) };
}

/// Returns the message for the calling thread's latest result other than EMNET_OK. It is meant for
/// developers and logs, and its wording may change. For players, translate the result.
///
/// Ownership: the text is valid until this thread next uses the library. Threads: any; each thread
/// has its own message.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_last_error() -> *const c_char {
    LAST_ERROR.with(|buffer| buffer.as_ptr().cast_const().cast())
}

/// Runs the body of an exported function, and turns its failure or panic into a code and a message.
pub(crate) fn guard(body: impl FnOnce() -> Result<(), Failure>) -> emnet_result {
    let outcome = catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|panic| {
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let text = formatted.or_else(|| panic.downcast_ref().copied()).unwrap_or("unknown");
        Err(Failure::new(EMNET_INTERNAL, format!("a bug in the library: {text}")))
    });
    let Err(Failure { code, text }) = outcome else { return EMNET_OK };
    LAST_ERROR.with_borrow_mut(|buffer| {
        let length = text.floor_char_boundary(buffer.len() - 1);
        buffer[..length].copy_from_slice(&text.as_bytes()[..length]);
        buffer[length] = 0;
    });
    code
}

/// Drops a handle inside the guard.
pub(crate) fn free<T>(handle: T) {
    guard(|| {
        drop(handle);
        Ok(())
    });
}

#[cfg(test)]
mod tests {
    use std::ffi::CStr;

    use super::*;

    fn last_error() -> String {
        // SAFETY: the buffer always has a zero byte.
        unsafe { CStr::from_ptr(emnet_last_error()) }.to_str().unwrap().to_owned()
    }

    #[test]
    fn a_panic_becomes_a_code_and_a_message() {
        assert_eq!(guard(|| panic!("planted")), EMNET_INTERNAL);
        assert_eq!(last_error(), "a bug in the library: planted");

        emnetchain_guest::spawn(|| panic!("in a node")).unwrap().join().unwrap_err();
        // The test harness needs the default hook to report failures.
        drop(std::panic::take_hook());
        let text = Failure::crashed().text;
        assert!(text.contains("error.rs") && text.ends_with("in a node"), "{text}");
    }

    #[test]
    fn a_long_message_is_cut_between_characters_and_stays_on_its_thread() {
        assert_eq!(guard(|| Err(Failure::invalid("ü".repeat(300)))), EMNET_INVALID);
        assert_eq!(last_error(), "ü".repeat(255));
        assert_eq!(std::thread::spawn(last_error).join().unwrap(), "");
    }
}
