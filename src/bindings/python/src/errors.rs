//! Turns the client's errors into Python exceptions.

use std::{error::Error as _, sync::Arc};

use emnetchain_client::{
    OverLimit,
    client::{
        CloseMode, DeliveryError, JoinFailed, MembersError, RequestError, RoomError, Status,
        Trouble,
    },
};
use emnetchain_guest::with_last_panic;
use pyo3::{
    exceptions::{PyConnectionError, PyOSError, PyValueError},
    import_exception,
    prelude::*,
};

mod class {
    use super::import_exception;

    import_exception!(emnetchain._errors, Crashed);
    import_exception!(emnetchain._errors, DeliveryError);
    import_exception!(emnetchain._errors, MembersError);
    import_exception!(emnetchain._errors, RequestError);
    import_exception!(emnetchain._errors, RoomError);
    import_exception!(socket, gaierror);
}

/// Appends the node's trouble, which is often the cause.
pub(crate) fn explain(text: &str, trouble: Option<&Trouble>) -> String {
    trouble.map_or_else(|| text.to_owned(), |trouble| format!("{text}; {trouble}"))
}

/// `cause` is the trouble of the node's last event.
pub(crate) fn ended(cause: &Trouble) -> PyErr {
    if cause.code == Trouble::CRASHED {
        return crashed();
    }
    PyConnectionError::new_err(describe_end(cause))
}

/// The error of a call after the program has ended the node.
pub(crate) fn closed(mode: CloseMode) -> PyErr {
    let how = if mode == CloseMode::Detach { "detached from" } else { "left" };
    PyConnectionError::new_err(format!("this node has {how} its room; join with a new node"))
}

pub(crate) fn describe_end(trouble: &Trouble) -> String {
    match trouble.code == Trouble::CRASHED {
        true => trouble.to_string(),
        false => format!("the service has refused this node: {trouble}"),
    }
}

/// Returns a node's trouble if that is a crash.
pub(crate) fn crash_in(status: Status) -> Option<Arc<Trouble>> {
    status.trouble.filter(|trouble| trouble.code == Trouble::CRASHED)
}

pub(crate) fn crashed() -> PyErr {
    class::Crashed::new_err(with_last_panic("the node has crashed"))
}

pub(crate) fn join_failed(error: JoinFailed) -> PyErr {
    let text = error.source().map_or_else(|| error.to_string(), |why| format!("{error}: {why}"));
    match error {
        JoinFailed::Url(_) | JoinFailed::TooMuch(_) | JoinFailed::Trust(_) => {
            PyValueError::new_err(error.to_string())
        }
        JoinFailed::Name { .. } => Python::attach(|py| {
            let code = py.import("socket").and_then(|socket| socket.getattr("EAI_NONAME"));
            code.map_or_else(|error| error, |code| class::gaierror::new_err((code.unbind(), text)))
        }),
        // The number selects the subclass, such as `PermissionError`.
        JoinFailed::Secret { source, .. } | JoinFailed::System(source) => {
            match source.raw_os_error() {
                Some(number) if cfg!(unix) => PyOSError::new_err((number, text)),
                Some(_) | None => std::io::Error::new(source.kind(), text).into(),
            }
        }
    }
}

pub(crate) fn members(error: MembersError, trouble: Option<&Trouble>) -> PyErr {
    let trouble = trouble.filter(|_| error == MembersError::Unavailable);
    class::MembersError::new_err((explain(&error.to_string(), trouble), members_reason(error)))
}

pub(crate) fn room(error: RoomError, trouble: Option<&Trouble>) -> PyErr {
    let trouble =
        trouble.filter(|_| matches!(error, RoomError::Unavailable | RoomError::Unconfirmed));
    class::RoomError::new_err((explain(&error.to_string(), trouble), error.as_str()))
}

pub(crate) fn request(error: RequestError) -> PyErr {
    class::RequestError::new_err((error.to_string(), error.kind.as_str(), error.may_be_handled))
}

pub(crate) fn too_large(value: OverLimit) -> PyErr {
    class::RoomError::new_err((value.to_string(), RoomError::from(value).as_str()))
}

pub(crate) fn members_reason(error: MembersError) -> &'static str {
    match error {
        MembersError::Disabled => "disabled",
        MembersError::Unsupported => "unsupported",
        MembersError::Unavailable | MembersError::Ended | MembersError::Crashed | _ => {
            "unavailable"
        }
    }
}

pub(crate) fn delivery(error: DeliveryError, trouble: Option<&Trouble>) -> PyErr {
    let (reason, count) = match error {
        DeliveryError::Lost { messages, .. } => ("lost", messages),
        DeliveryError::NotReceived { messages, .. } => ("not_received", messages),
        DeliveryError::NotConfirmed { messages, .. } => ("unconfirmed", messages),
        DeliveryError::Alone { messages, .. } => ("alone", messages),
        DeliveryError::Unconfirmed => ("unconfirmed", 0),
        DeliveryError::Aborted | DeliveryError::Crashed | _ => ("aborted", 0),
    };
    let text = match reason {
        "aborted" => with_last_panic(&error.to_string()),
        _ => explain(&error.to_string(), trouble),
    };
    class::DeliveryError::new_err((text, count, reason, error.is_expected()))
}
