//! Writes room states of the largest size, as a back end does.

use std::{fs, ops::Range};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};

use crate::{
    faults::fleet::Fleet,
    support::{backend::HttpConnection, eventually},
};

pub(super) const STATE_BYTES: usize = 16 * 1024;

/// A back end's connection to an instance.
pub(super) struct StateWriter {
    connection: HttpConnection,
    token: String,
}

impl StateWriter {
    pub(super) fn new(fleet: &Fleet, id: u8) -> Self {
        let connection = HttpConnection::open(fleet.at(id).address("HTTP")).unwrap();
        Self { connection, token: fs::read_to_string(fleet.token()).unwrap() }
    }

    /// Asks to replace this version of a room's state, which is 0 in a new room.
    pub(super) fn begin(&mut self, room: usize, version: u64) {
        let data = BASE64_STANDARD.encode([room as u8; STATE_BYTES]);
        let body = json!({"chain": format!("room-{room}"), "version": version, "data": data});
        self.connection.send("POST /api/v1/room/state", &self.token, &body).unwrap();
    }

    /// Returns the response to the last request.
    pub(super) fn finish(&mut self) -> (u16, Value) {
        self.connection.receive().unwrap()
    }
}

/// Gives each of these new rooms a state, one after the other.
pub(super) fn write_states(fleet: &Fleet, id: u8, rooms: Range<usize>) {
    for room in rooms {
        eventually("the state is written", || {
            let mut writer = StateWriter::new(fleet, id);
            writer.begin(room, 0);
            // A conflict means that an earlier attempt has succeeded after all.
            [200, 409].contains(&writer.finish().0).then_some(())
        });
    }
}
