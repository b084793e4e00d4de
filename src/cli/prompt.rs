//! Asks for the two required addresses when the program is started without arguments.

use std::io::{BufRead as _, BufReader, Read as _};

use emnetchain_common::platform::{
    console::{complain, try_say},
    stdio::StandardInput,
};
use emnetchain_service::config::{Sources, key};

use super::failure::Failure;

/// Bounds the input read at a prompt; many times the longest address.
const LINE_BYTES_MAX: u64 = 1024;

/// Shows the two prompts of the original implementation, for the addresses that neither the
/// environment nor the file sets. Scripts match the prompts, so the hints go to standard error.
pub(super) fn ask_for_addresses(sources: &mut Sources) -> Result<(), Failure> {
    let prompts = [
        (
            key("dis_addr"),
            "type the address for RECONNECT requests, such as 127.0.0.1:8080",
            "insert ipv4:port for emdisi server :",
        ),
        (
            key("chain_addr"),
            "type the address at which clients join, such as 127.0.0.1:8081",
            "insert ipv4:port for emnetchain server ",
        ),
    ];
    if prompts.iter().all(|(key, ..)| !sources.gives(key)) {
        complain("to try the service without any setup, press Ctrl-C and run `EMNetChain dev`");
    }
    let mut input = BufReader::new(StandardInput);
    for (key, hint, prompt) in prompts {
        if sources.gives(key) {
            continue;
        }
        complain(hint);
        // Input can still be read if stdout is closed.
        drop(try_say(&format!("{prompt}\n")));
        let mut line = Vec::new();
        let result = input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        if result.is_err() || line.is_empty() {
            let (flag, value) = (key.flag(), key.placeholder);
            return Err(Failure::usage(format!(
                "--{flag} is missing: the input ended before an address was typed; type one, or \
                 give --{flag} {value}"
            )));
        }
        let line = String::from_utf8_lossy(&line);
        sources.give_flag(key, line.trim().into());
    }
    Ok(())
}
