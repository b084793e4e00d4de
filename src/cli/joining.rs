//! Joins a chain for the commands that are nodes, and leaves it when they are done.

use std::time::Duration;

use emnetchain_client::client::{ChainBuilder, CloseMode, Node, NodeOptions};
use emnetchain_common::{
    base::limits::ACCESS_TOKEN_BYTES_MAX,
    platform::{console::Exit, secrets::read_access_token, signals},
};
use emnetchain_service::telemetry::logging::{self, LogFormat};

use super::{
    args::{AccessArgs, JoinArgs},
    failure::Failure,
    join_policy::read_token_file,
};

/// The time to flush after a signal.
pub(super) const STOP_LINGER: Duration = Duration::from_secs(2);

/// The time after a signal at which a node exits even if its output is blocked.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Joins, runs a command with the node and its name, and leaves unless the command has closed the
/// node. The node has a thread of its own, so the command may block on its output or on the disk.
pub(super) fn run_node(
    args: &JoinArgs,
    configure: impl FnOnce(ChainBuilder) -> ChainBuilder,
    command: impl AsyncFnOnce(&mut Node, String) -> Result<Exit, Failure>,
) -> Result<Exit, Failure> {
    let url = args.url.to_string_lossy();
    let name = args.name.as_ref().map(|name| name.to_string_lossy().into_owned());
    let name = name.unwrap_or_else(|| format!("node-{}", std::process::id()));
    let options = NodeOptions { name: name.clone(), ..options(&args.access)? };
    let access_token = access_token(&args.access)?;
    let builder = Node::builder(&url).options(options);
    let builder = builder.direct_links(!args.no_direct_links).access_token(access_token);
    let builder = args.room.iter().fold(builder, ChainBuilder::room);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(|error| Failure::internal(format!("the node cannot start: {error}")))?;
    let logs = args.log_level.as_ref().map(|level| logging::start(level, LogFormat::Text, None));
    let logs = logs.transpose().map_err(|error| Failure::internal(error.to_string()))?;
    let outcome = runtime.block_on(async {
        let mut node = configure(builder).join().await?;
        tokio::spawn(exit_if_stuck());
        let outcome = command(&mut node, name).await;
        node.close(CloseMode::Leave, STOP_LINGER);
        while node.next().await.is_some() {}
        outcome
    });
    // A thread that reads standard input or looks up a name may block forever.
    runtime.shutdown_background();
    logs.inspect(logging::LogHandle::finish);
    outcome
}

/// Returns options with the token and the certificate authority.
pub(super) fn options(args: &AccessArgs) -> Result<NodeOptions, Failure> {
    let token = args.token_file.as_deref().map(read_token_file).transpose()?.unwrap_or_default();
    Ok(NodeOptions { token, ca: args.ca.clone(), ..NodeOptions::default() })
}

/// Returns the access token; empty if there is none.
pub(super) fn access_token(args: &AccessArgs) -> Result<String, Failure> {
    let file = args.access_token_file.as_deref();
    let token = file.map(|it| read_access_token(it, ACCESS_TOKEN_BYTES_MAX)).transpose();
    let token = token.map_err(|error| Failure::usage(format!("--access-token-file {error}")))?;
    Ok(token.unwrap_or_default())
}

/// Ends the process at a second stop signal, or some time after the first. The main thread cannot
/// while it is blocked in a write.
async fn exit_if_stuck() {
    signals::stopped().await;
    let _ = tokio::time::timeout(STOP_TIMEOUT, signals::stopped()).await;
    std::process::exit(Exit::Unavailable as i32);
}
