//! Recognises the retry of a room request whose answer was lost (rule 40).
//!
//! Suppose that a host writes the state, its instance dies before it answers, and the back end
//! writes next. The host repeats its request at another instance. Judged afresh, the request would
//! be a conflict, and the host would make its move a second time. So the registry keeps a *receipt*
//! of each client's last successful change, and answers a retry from the receipt. One receipt is
//! enough, because a client waits for each answer before it sends its next request. This is the
//! client session of section 6.3 of the Raft dissertation.

use crate::{
    base::{codec, room::MemberAction},
    registry::{ChangeReceipt, MemberCommand, Registry, Serial},
};

fn checksum_of(action: &MemberAction) -> u32 {
    crc32fast::hash(&codec::encode(action))
}

impl Registry {
    /// Returns the earlier result, if this request repeats the client's last successful change.
    pub(super) fn earlier_result(&self, client: Serial, command: &MemberCommand) -> Option<u64> {
        let receipt = self.attributes_of(client)?.receipt.as_deref()?;
        let is_retry =
            receipt.request == command.id && receipt.checksum == checksum_of(&command.action);
        is_retry.then_some(receipt.version)
    }

    pub(super) fn keep_receipt(&mut self, client: Serial, command: &MemberCommand, version: u64) {
        // Only the client itself sets its data, so repeating that is harmless. Nodes also set it
        // again on each connection, which must not replace the receipt of an unanswered request.
        if !self.rules().has_receipts() || matches!(command.action, MemberAction::SetData(_)) {
            return;
        }
        let checksum = checksum_of(&command.action);
        let receipt = Box::new(ChangeReceipt { request: command.id, checksum, version });
        self.edit_attributes(client, |attributes| attributes.receipt = Some(receipt));
    }
}
