//! What is being sent, as an offer and numbered blocks.

use std::{cell::RefCell, fs::File};

use super::{
    access::EntryAccess,
    blocks::{BLOCK_BYTES, block_count},
    content::FileContent,
    gather::{EntryOrigin, Gathered, open_source},
    list::{FileList, ListEntry},
    message::{OfferDetails, OfferedFile, TransferOffer},
    name::{NameRules, safe_name},
    walk::{beyond_limit, unreadable},
};
use crate::cli::failure::Failure;

#[derive(Debug)]
pub(super) struct TransferSource {
    pub(super) offer: TransferOffer,
    /// The first blocks. Empty for a single file.
    encoded_list: Vec<u8>,
    list: FileList,
    origins: Vec<EntryOrigin>,
    spool: Option<File>,
    latest: RefCell<Option<(usize, File)>>,
}

impl TransferSource {
    pub(super) fn new(found: Gathered) -> Result<Self, Failure> {
        let Gathered { entries, private, origins, spool, latest } = found;
        let single = if let [ListEntry { content, .. }] = entries[..] { content } else { None };
        let encoded_list = match single {
            Some(_) => Vec::new(),
            None => FileList::encode(&entries),
        };
        let first_block = block_count(encoded_list.len() as u64);
        let list = FileList::new(entries, first_block).map_err(beyond_limit)?;
        let own_name = list.path(0)[0];
        let name = safe_name(own_name, NameRules::Portable);
        let offer = if let Some(content) = single {
            let has_details =
                name.as_bytes() != own_name || private.access(0) == EntryAccess::Private;
            let details = has_details.then(|| OfferDetails::Name(own_name.to_vec()));
            TransferOffer { file: OfferedFile { name, content }, details, private }
        } else {
            // The slash makes a receiver that knows no lists refuse, instead of saving the list.
            let file = OfferedFile { name: name + "/", content: FileContent::of(&encoded_list) };
            TransferOffer { file, details: Some(OfferDetails::List(list.totals)), private }
        };
        Ok(Self { offer, encoded_list, list, origins, spool, latest: latest.into() })
    }

    pub(super) fn block_count(&self) -> u64 {
        self.list.block_count()
    }

    pub(super) fn read(&self, block: u64) -> Result<Vec<u8>, Failure> {
        let Some((entry, index)) = self.list.locate(block) else {
            let part = self.encoded_list.chunks(BLOCK_BYTES).nth(block as usize);
            return Ok(part.unwrap_or_default().to_vec());
        };
        let content = self.list.content(entry).expect("only files have blocks");
        match &self.origins[entry] {
            EntryOrigin::Spool { start } => {
                let spool = self.spool.as_ref().expect("it was created for the first byte");
                let block = content.read_block(spool, *start, index);
                block.map_err(|error| unreadable(&std::env::temp_dir(), &error))
            }
            EntryOrigin::Path { path, is_named } => {
                let failed = |error| unreadable(path, &error);
                let file = match self.latest.take() {
                    Some((latest, file)) if latest == entry => file,
                    Some(_) | None => open_source(path, *is_named).map_err(failed)?,
                };
                let block = content.read_block(&file, 0, index).map_err(failed);
                self.latest.replace(Some((entry, file)));
                block
            }
        }
    }
}
