//! `--details`: reports what changes in a node without an event.

use std::collections::{BTreeMap, BTreeSet};

use emnetchain_client::client::{MemberId, MemberKey, MemberPath, NodeSender};
use serde_json::json;

use super::printer::{EarlyExit, Printer};

/// What has been printed so far.
#[derive(Default)]
pub(super) struct ShownDetails {
    key: Option<MemberKey>,
    paths: BTreeMap<MemberId, MemberPath>,
    rejected: u64,
}

impl ShownDetails {
    pub(super) fn update(&mut self, node: &NodeSender, printer: &Printer) -> Result<(), EarlyExit> {
        let now = Self { key: Some(node.key()), paths: node.paths(), rejected: node.rejected() };
        if self.key != now.key {
            let key = node.key().to_string();
            let text = format!("* this node's key is {key}");
            printer.print(&text, &json!({"event": "key", "key": key}))?;
        }
        let ids = BTreeSet::from_iter(self.paths.keys().chain(now.paths.keys()));
        for id in ids.into_iter().filter(|id| self.paths.get(id) != now.paths.get(id)) {
            let path = now.paths.get(id).unwrap_or(&MemberPath::Chain);
            printer.print(
                &format!("* path to {id}: {path}"),
                &json!({"event": "path", "id": id.to_string(), "path": path.to_string()}),
            )?;
        }
        if self.rejected != now.rejected {
            printer.print(
                &format!("* frames with a wrong signature or seal: {}", now.rejected),
                &json!({"event": "rejected", "count": now.rejected}),
            )?;
        }
        *self = now;
        Ok(())
    }
}
