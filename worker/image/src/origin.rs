//! Where the image with a tag came from. That decides what may replace it, and whether it can be had again.

use std::collections::BTreeSet;

use proto::{
    model::{Millis, Timestamp},
    parse::Reference,
};
use serde::{Deserialize, Serialize};

use crate::{
    ImageStore,
    index::{Index, repository},
};

/// How far a clock may be set back before the dates that it has given are doubted.
const CLOCK_TOLERANCE: Millis = Millis::secs(60);

/// Where the image with a tag came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The tag's registry; or it was pushed there.
    Registry,
    /// It was loaded, imported, built or tagged here.
    Here {
        /// When it got the tag.
        at: Timestamp,
    },
    /// It is a copy of another node's.
    Copy {
        /// When it got the tag there, by this machine's clock.
        at: Timestamp,
        /// That node's name.
        from: String,
    },
}

/// How an image got a tag, as stored.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Tagging {
    /// In ms since the epoch.
    pub at: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_from: Option<String>,
}

impl Index {
    /// Each tag with its image's id and its origin.
    pub fn origins(&self) -> impl Iterator<Item = (&str, &str, Origin)> {
        let digests = self.tags.iter().filter(|(name, _)| name.contains('@'));
        let known: BTreeSet<_> = digests.map(|(name, id)| (repository(name), id)).collect();
        // A date in the future comes from a wrong clock. If it counted, no tag that was really given later would replace the image.
        let latest = Timestamp::now().after(CLOCK_TOLERANCE);
        let dated = move |at: u64| Timestamp(if at <= latest.0 { at } else { 0 });
        self.tags.iter().filter(|(name, _)| !name.contains('@')).filter_map(move |(tag, id)| {
            let (file, _) = self.images.get(id)?;
            let origin = match file.taggings.get(tag) {
                _ if !file.loaded && known.contains(&(repository(tag), id)) => Origin::Registry,
                Some(Tagging { at, copied_from: Some(from) }) => {
                    Origin::Copy { at: dated(*at), from: from.clone() }
                }
                Some(Tagging { at, copied_from: None }) => Origin::Here { at: dated(*at) },
                // Tagged by an earlier release.
                None => Origin::Here { at: dated(file.created_at) },
            };
            Some((tag.as_str(), id.as_str(), origin))
        })
    }

    pub fn origin(&self, name: &Reference) -> Option<Origin> {
        let wanted = name.tagged();
        self.origins().find(|(tag, ..)| *tag == wanted).map(|(.., origin)| origin)
    }
}

impl ImageStore {
    /// Where the image with this name's tag came from; none if there is no such tag.
    pub fn origin(&self, name: &Reference) -> Option<Origin> {
        self.index().origin(name)
    }
}
