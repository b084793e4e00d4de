//! Finds the instance on this machine that a command names by its configuration file or its data
//! directory.

use std::{net::SocketAddr, path::PathBuf};

use emnetchain_service::{
    config::{Sources, key},
    ops::http::{Addressee, access::LocalToken},
};

use super::failure::Failure;

/// An instance that a command names by a path.
#[derive(Clone, Debug)]
pub(super) struct NamedInstance {
    pub(super) addressee: Addressee,
    /// The HTTP address at its last start, if this account can read its data directory.
    pub(super) last_address: Option<SocketAddr>,
}

impl NamedInstance {
    /// Returns `None` if the command is for whichever instance has the address. That is so if a
    /// flag or a variable gives the address, or if the file has only the keys of a client.
    pub(super) fn of(sources: &Sources) -> Result<Option<Self>, Failure> {
        let file = sources.file();
        let is_named = !sources.overrides(key("http_addr"))
            && (sources.gives(key("data_dir"))
                || sources.gives(key("chain_addr"))
                    && (file.is_some() || !sources.overrides(key("chain_addr"))));
        if !is_named {
            return Ok(None);
        }
        let data_dir: PathBuf = sources.read_key("data_dir")?;
        // A relative path in a file starts at the instance's working directory. From ours, it may
        // lead to the data of another service.
        let is_certain =
            data_dir.is_absolute() || file.is_none() || sources.overrides(key("data_dir"));
        let addressee = Addressee::new(file.into_iter().chain(is_certain.then_some(&*data_dir)));
        let token = LocalToken::read(&LocalToken::path_in(&data_dir)).ok();
        Ok(Some(Self { addressee, last_address: token.map(|token| token.address()) }))
    }
}
