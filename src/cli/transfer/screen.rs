//! The output of a transfer: results on stdout, problems on stderr, and progress bars on stderr if
//! that is a terminal.

use std::cell::Cell;

use emnetchain_client::client::{MemberId, MemberKey};
use emnetchain_common::{
    base::sanitise::plain,
    platform::console::{Exit, complain, try_say},
};
use indicatif::{HumanBytes, MultiProgress, ProgressBar, ProgressFinish, ProgressStyle};

use super::{
    content::FileContent,
    message::{OfferDetails, TransferOffer},
};
use crate::cli::{failure::Failure, table::counted};

const BAR: &str = "{msg:24!} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta}";

/// The most characters that are shown of another node's text.
const SHOWN_CHARACTERS_MAX: usize = 255;

#[derive(Debug, Default)]
pub(super) struct TransferScreen {
    bars: MultiProgress,
    has_failed: Cell<bool>,
}

impl TransferScreen {
    /// Prints a result. A transfer goes on even if nobody reads them.
    pub(super) fn say(&self, line: &str) {
        if !self.has_failed.get() {
            self.has_failed.set(self.bars.suspend(|| try_say(&format!("{line}\n"))).is_err());
        }
    }

    /// Prints the other side's command, on a line of its own so that it is easy to copy.
    ///
    /// # Errors
    /// If it cannot be printed, because nobody could then find the room.
    pub(super) fn invite(&self, introduction: &str, command: &str) -> Result<(), Failure> {
        self.say(&format!("{introduction}:\n  {command}"));
        if self.has_failed.get() {
            return Err(Failure::disk("cannot print the command that the other side needs"));
        }
        Ok(())
    }

    pub(super) fn warn(&self, line: &str) {
        self.bars.suspend(|| complain(line));
    }

    /// Shows a bar until the returned handle is dropped.
    pub(super) fn bar(&self, label: &str, bytes: u64) -> ProgressBar {
        let style = ProgressStyle::with_template(BAR).expect("the template is valid");
        let bar = self.bars.add(ProgressBar::new(bytes)).with_finish(ProgressFinish::AndClear);
        bar.with_style(style).with_message(shown(label))
    }

    /// Returns the exit code of a command that has otherwise succeeded.
    pub(super) fn success(&self) -> Exit {
        if self.has_failed.get() { Exit::Disk } else { Exit::Clean }
    }
}

/// Makes another node's text safe to print.
pub(super) fn shown(text: &str) -> String {
    plain(text).chars().take(SHOWN_CHARACTERS_MAX).collect()
}

pub(super) fn describe_node(name: &str, id: MemberId) -> String {
    format!("{} ({id})", shown(name))
}

/// It ends a line, so that no name before it can imitate it.
pub(super) fn describe_proof(key: MemberKey) -> String {
    format!("verified, with the key {key}")
}

/// Makes the names in a sender's path safe to print.
pub(super) fn shown_path(names: &[&[u8]]) -> String {
    shown(&String::from_utf8_lossy(&names.join(&b'/')))
}

/// Returns the name of an offered file, or the number of files.
pub(super) fn label(offer: &TransferOffer) -> String {
    match &offer.details {
        None => shown(&offer.file.name),
        Some(OfferDetails::Name(name)) => shown_path(&[name]),
        Some(OfferDetails::List(totals)) => counted(totals.files, "file"),
    }
}

pub(super) fn describe_file(name: &str, content: &FileContent) -> String {
    format!("{name} ({}, SHA-256 {})", HumanBytes(content.size), content.hex_digest())
}

/// The digest of a list covers all its names and digests.
pub(super) fn describe_offer(offer: &TransferOffer) -> String {
    describe_file(&label(offer), &FileContent { size: offer.bytes(), ..offer.file.content })
}

/// Sets a bar of bytes by a share of blocks.
pub(super) fn show_progress(bar: &ProgressBar, blocks: u64, of: u64) {
    let bytes = u128::from(bar.length().unwrap_or_default()) * u128::from(blocks.min(of));
    bar.set_position((bytes / u128::from(of.max(1))) as u64);
}
