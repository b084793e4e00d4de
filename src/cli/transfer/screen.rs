//! The output of a transfer: results on stdout, problems on stderr, and progress bars on stderr if
//! that is a terminal.

use std::cell::Cell;

use indicatif::{HumanBytes, MultiProgress, ProgressBar, ProgressFinish, ProgressStyle};

use super::message::OfferedFile;
use crate::{
    base::sanitise::plain,
    client::MemberId,
    platform::console::{Exit, complain, try_say},
};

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

pub(super) fn describe_file(file: &OfferedFile) -> String {
    let digest: String = file.digest.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{} ({}, SHA-256 {digest})", shown(&file.name), HumanBytes(file.size))
}
