//! The commands under `EMNetChain chain` that read and govern one room.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use emnetchain_common::{
    base::{
        ids::Age,
        limits::ROOM_STATE_BYTES_MAX,
        sanitise::{escaped, plain},
    },
    platform::{
        console::try_say,
        stdio::{self, StandardInput},
    },
};
use emnetchain_service::ops::api::{
    BanRequest, OneRoom, RoomMember, RoomPage, StateReport, StateWrite, UnbanRequest,
};
use serde::Serialize;
use serde_json::json;

use super::{
    admin_client::AdminClient,
    args::{BanTargetArgs, RoomReadArgs, RoomSubcommand},
    failure::{Failure, confirm},
    table::{OrDash as _, readable, table},
};

pub(super) fn run(command: RoomSubcommand, client: &AdminClient) -> Result<(), Failure> {
    let text = match command {
        RoomSubcommand::Members(args) => return Ok(try_say(&members(client, &args)?)?),
        RoomSubcommand::Bans(args) => return Ok(try_say(&bans(client, &args)?)?),
        RoomSubcommand::State(args) => return print_state(client, &args),
        RoomSubcommand::SetState { chain, file, if_version } => {
            let unreadable = |error| Failure::disk(format!("{}: {error}", file.display()));
            let data = BASE64_STANDARD.encode(read_state(&file).map_err(unreadable)?);
            let write = StateWrite { chain: chain.name, version: if_version, data };
            let state: StateReport = client.post_for("/api/v1/room/state", &write)?;
            format!("{}\n", state.version)
        }
        RoomSubcommand::Close(chain) => order(client, "close", &OneRoom { chain: chain.name })?,
        RoomSubcommand::Open(chain) => order(client, "open", &OneRoom { chain: chain.name })?,
        RoomSubcommand::Ban { target, time, reason } => {
            let UnbanRequest { chain, user, member } = target.into();
            let (reason, seconds) = (reason.unwrap_or_default(), time.as_secs());
            order(client, "ban", &BanRequest { chain, user, member, reason, seconds })?
        }
        RoomSubcommand::Unban(target) => order(client, "unban", &UnbanRequest::from(target))?,
    };
    confirm(&text)
}

impl From<BanTargetArgs> for UnbanRequest {
    fn from(BanTargetArgs { chain, user, member }: BanTargetArgs) -> Self {
        Self { chain: chain.name, user, member: member.map(|id| id.to_string()) }
    }
}

fn order(client: &AdminClient, route: &str, body: &impl Serialize) -> Result<String, Failure> {
    Ok(plain(&client.post(&format!("/api/v1/room/{route}"), body)?) + "\n")
}

fn page(client: &AdminClient, args: &RoomReadArgs, from: u64) -> Result<RoomPage, Failure> {
    client.get(&format!("/api/v1/room?chain={}&from={from}", args.chain.name))?.read()
}

fn members(client: &AdminClient, args: &RoomReadArgs) -> Result<String, Failure> {
    let mut room = page(client, args, 0)?;
    while let Some(from) = room.next {
        let more = page(client, args, from)?;
        room.members.extend(more.members);
        room.next = more.next;
    }
    if args.format.json {
        return Ok(escaped(&json!(room)) + "\n");
    }
    let rows = room.members.iter().map(|RoomMember { id, user, name, grants, .. }| {
        let role = match (room.host.as_ref() == Some(id), grants.moderate == Some(true)) {
            (true, true) => "host, moderator",
            (true, false) => "host",
            (false, true) => "moderator",
            (false, false) => "-",
        };
        [plain(id), role.to_owned(), user.as_deref().map(readable).or_dash(), readable(name)]
    });
    Ok(table(["ID", "ROLE", "USER", "NAME"], rows.collect()))
}

fn bans(client: &AdminClient, args: &RoomReadArgs) -> Result<String, Failure> {
    let bans = page(client, args, 0)?.bans;
    if args.format.json {
        return Ok(escaped(&json!({ "bans": bans })) + "\n");
    }
    let rows = bans.iter().map(|ban| {
        let [member, user] =
            [&ban.member, &ban.user].map(|it| it.as_deref().map(readable).or_dash());
        [Age(ban.seconds.saturating_mul(1000)).to_string(), member, user, readable(&ban.reason)]
    });
    Ok(table(["LEFT", "MEMBER", "USER", "REASON"], rows.collect()))
}

/// A member has written the bytes, so a terminal gets them as text.
fn print_state(client: &AdminClient, args: &RoomReadArgs) -> Result<(), Failure> {
    let response = client.get(&format!("/api/v1/room/state?chain={}", args.chain.name))?;
    let state: StateReport = response.read()?;
    let bytes = BASE64_STANDARD.decode(state.data).map_err(Failure::unavailable)?;
    let text = if args.format.json {
        escaped(response.json())
    } else if io::IsTerminal::is_terminal(&io::stdout()) {
        format!("version {}: {}", state.version, plain(&String::from_utf8_lossy(&bytes)))
    } else {
        let written = stdio::write_all(&bytes);
        return written.map_err(|error| Failure::disk(format!("standard output: {error}")));
    };
    Ok(try_say(&(text + "\n"))?)
}

/// Reads one byte more than fits, for which the instance refuses it.
fn read_state(file: &Path) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> =
        if file == "-" { Box::new(StandardInput) } else { Box::new(File::open(file)?) };
    let mut bytes = Vec::new();
    source.take(ROOM_STATE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}
