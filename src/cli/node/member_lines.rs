//! Words the events about members, and remembers their names, because most events carry only an id.

use std::collections::BTreeMap;

use emnetchain_client::client::{DepartureReason, MemberId};

/// The members that have been printed.
#[derive(Default)]
pub(super) struct MemberLines {
    names: BTreeMap<MemberId, String>,
    /// Whether the members that were there before this node have been printed.
    has_listed_earlier: bool,
}

impl MemberLines {
    /// Records a member, and returns its line. `notes` follow its id.
    pub(super) fn joined(&mut self, id: MemberId, name: &str, is_own: bool, notes: &str) -> String {
        self.names.insert(id, name.to_owned());
        self.has_listed_earlier |= is_own;
        if is_own {
            return format!("* you joined as {} ({id}{notes})", self.name(id));
        }
        self.line(id, if self.has_listed_earlier { "joined" } else { "is here" }, notes)
    }

    /// Forgets a member, and returns its line.
    pub(super) fn left(&mut self, id: MemberId, why: Option<DepartureReason>) -> String {
        let notes = match why {
            None | Some(DepartureReason::Left) => String::new(),
            Some(DepartureReason::Silent) => ", unreachable".to_owned(),
            Some(why) => format!(", {why}"),
        };
        let line = self.line(id, "left", &notes);
        self.names.remove(&id);
        line
    }

    /// Returns a line about a member. Any member can choose any name, so the line always ends with
    /// what the service vouches for.
    pub(super) fn line(&self, id: MemberId, predicate: &str, notes: &str) -> String {
        format!("* {} {predicate} ({id}{notes})", self.name(id))
    }

    fn name(&self, id: MemberId) -> &str {
        self.names.get(&id).filter(|name| !name.is_empty()).map_or("a nameless node", |name| name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_members_are_here_and_later_members_join() {
        let [ada, bob, cy] = ["n1", "n2", "n3"].map(|id| id.parse().unwrap());
        let mut members = MemberLines::default();
        assert_eq!(members.joined(ada, "ada", false, ""), "* ada is here (n1)");
        assert_eq!(members.joined(bob, "bob", true, ""), "* you joined as bob (n2)");
        assert_eq!(
            members.joined(cy, "", false, ", no key"),
            "* a nameless node joined (n3, no key)"
        );
        assert_eq!(
            members.left(ada, Some(DepartureReason::Silent)),
            "* ada left (n1, unreachable)"
        );
        assert_eq!(members.left(bob, Some(DepartureReason::Removed)), "* bob left (n2, removed)");
        assert_eq!(members.names.len(), 1);
    }
}
