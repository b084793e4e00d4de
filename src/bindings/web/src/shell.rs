//! The worker's functions that the engine calls.

use emnetchain::client::browser::{PageAction, PageIo};
use serde_json::{Value, json};
use wasm_bindgen::prelude::*;

use crate::calls::CallError;

#[wasm_bindgen]
extern "C" {
    /// `Shell` in `shell.ts`. A slice is a view of the module's memory, valid during the call.
    #[derive(Clone)]
    pub type Shell;

    #[wasm_bindgen(method, js_name = openSocket)]
    fn open_socket(this: &Shell, socket: u32, url: &str);
    #[wasm_bindgen(method)]
    fn send(this: &Shell, socket: u32, bytes: &[u8], is_droppable: bool);
    #[wasm_bindgen(method, js_name = closeSocket)]
    fn close_socket(this: &Shell, socket: u32);
    #[wasm_bindgen(method, js_name = openPipe)]
    fn open_pipe(this: &Shell, pipe: u32, is_client: bool, stun: Vec<String>);
    #[wasm_bindgen(method, js_name = connectPipe)]
    fn connect_pipe(this: &Shell, pipe: u32, remote: &str);
    #[wasm_bindgen(method, js_name = sendPackets)]
    fn send_packets(this: &Shell, pipe: u32, bytes: &[u8], segment_size: usize);
    #[wasm_bindgen(method, js_name = closePipe)]
    fn close_pipe(this: &Shell, pipe: u32);
    #[wasm_bindgen(method, js_name = setTimer)]
    fn set_timer(this: &Shell, milliseconds: f64);

    #[wasm_bindgen(method)]
    fn answer(this: &Shell, call: u32, outcome: Option<&str>);
    #[wasm_bindgen(method)]
    pub(crate) fn reply(this: &Shell, call: u32, bytes: &[u8]);
    #[wasm_bindgen(method)]
    pub(crate) fn emit(this: &Shell, fields: &str, bytes: &[u8], sizes: &[usize]);
    #[wasm_bindgen(method)]
    pub(crate) fn ended(this: &Shell);

    #[wasm_bindgen(js_namespace = console, js_name = error)]
    pub(crate) fn log_error(text: &str);
}

impl Shell {
    pub(crate) fn settle(&self, call: u32, outcome: Result<Value, CallError>) {
        let outcome = match outcome {
            Ok(Value::Null) => return self.answer(call, None),
            Ok(value) => json!({"value": value}),
            Err(error) => json!({"error": error}),
        };
        self.answer(call, Some(&outcome.to_string()));
    }
}

impl PageIo for Shell {
    fn perform(&self, action: PageAction<'_>) {
        match action {
            PageAction::OpenSocket { socket, url } => self.open_socket(socket, url),
            PageAction::Send { socket, bytes, is_droppable } => {
                self.send(socket, bytes, is_droppable);
            }
            PageAction::CloseSocket(socket) => self.close_socket(socket),
            PageAction::OpenPipe { pipe, is_client, stun } => {
                self.open_pipe(pipe, is_client, stun.to_vec());
            }
            PageAction::ConnectPipe { pipe, remote } => self.connect_pipe(pipe, remote),
            PageAction::SendPackets { pipe, bytes, segment_size } => {
                self.send_packets(pipe, bytes, segment_size);
            }
            PageAction::ClosePipe(pipe) => self.close_pipe(pipe),
            PageAction::SetTimer(after) => self.set_timer(after.as_secs_f64() * 1e3),
        }
    }
}
