//! Before rules version 12, an instance decides a change itself, and must catch up first. The fake
//! registry has the first rules version.

use super::*;
use crate::{
    base::ids::ChainName,
    registry::{Command, JoinPolicy, Rules},
    server::hash_of,
};

fn chain() -> ChainName {
    ChainName("red".into())
}

fn private_chain() -> Command {
    Command::SetTerms(Box::new(JoinPolicy {
        chain: chain(),
        token: Some(hash_of(&chain(), "12345678")),
        connected_max: None,
        takes_legacy: false,
        requires_encryption: false,
        is_strict: false,
    }))
}

#[tokio::test]
async fn under_older_rules_a_change_sees_what_was_committed_before_it() {
    let fake = Arc::new(Fake::new());
    let bench = Bench::start_with(HttpOptions::default(), 0, Arc::clone(&fake));
    let deletion = || Command::DropTerms { chain: chain() };
    for (missed, action, fields, status, words) in [
        (Command::Tick, "create", "", "200", "without a token"),
        (private_chain(), "change", r#","max":5"#, "200", "only with the token, at most 5"),
        (deletion(), "change", r#","max":6"#, "409", "has no join policy"),
        (private_chain(), "create", "", "409", "already has a join policy"),
        (deletion(), "delete", "", "409", "has no join policy"),
        (private_chain(), "delete", "", "200", "is public now"),
        (Command::Tick, "drop", "", "409", "needs rules version 3"),
        (Command::Raise { rules: Rules::V3 }, "drop", "", "409", "has no clients"),
        (Command::Tick, "create", r#","strict":true"#, "409", "needs rules version 7"),
        (Command::Raise { rules: Rules::V11 }, "create", r#","strict":true"#, "200", "sign and"),
    ] {
        fake.miss(missed);
        let (path, body) =
            (format!("/api/v1/chain/{action}"), format!(r#"{{"name":"red"{fields}}}"#));
        let headers = "authorization: Bearer secret\r\n";
        let reply = description::send(&bench, "POST", &path, headers, &body).await;
        assert!(reply.status == status && reply.body.contains(words), "{action}: {}", reply.body);
    }
}
