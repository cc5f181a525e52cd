//! `COPY` and `ADD`.

use crate::{Expander, Result, arguments::list, flags::Flags, heredoc::Heredoc, refuse};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Copy {
    pub is_add: bool,
    /// Paths, patterns and addresses.
    pub sources: Vec<String>,
    /// They are copied after the other sources.
    pub documents: Vec<Document>,
    pub destination: String,
    /// A stage or an image, instead of the context.
    pub from: Option<String>,
    pub chown: Option<String>,
    pub chmod: Option<String>,
    pub excludes: Vec<String>,
    /// The sources keep their directories.
    pub parents: bool,
    /// The digest of a download, or the commit of a repository.
    pub checksum: Option<String>,
    pub keep_git_dir: bool,
    /// By default `ADD` unpacks the context's archives, and no downloads.
    pub unpack: Option<bool>,
}

/// A file whose content is a here-document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Document {
    pub name: String,
    pub content: String,
    expands: bool,
}

impl Copy {
    pub(crate) fn parse(is_add: bool, flags: &mut Flags, text: &str, heredocs: &[Heredoc]) -> Result<Self> {
        let mut copy = Self {
            is_add,
            chown: flags.text("chown")?,
            chmod: flags.text("chmod")?,
            excludes: flags.texts("exclude")?,
            ..Self::default()
        };
        // It only lets BuildKit reuse a layer more often.
        flags.switch("link")?;
        if is_add {
            copy.checksum = flags.text("checksum")?;
            copy.keep_git_dir = flags.switch("keep-git-dir")?.unwrap_or_default();
            copy.unpack = flags.switch("unpack")?;
        } else {
            copy.from = flags.text("from")?;
            copy.parents = flags.switch("parents")?.unwrap_or_default();
        }
        let mut paths = text.to_owned();
        for heredoc in heredocs {
            paths = paths.replacen(&heredoc.marker, "", 1);
            let (name, content) = (heredoc.name.clone(), heredoc.content());
            copy.documents.push(Document { name, content, expands: heredoc.expands });
        }
        copy.sources = list(&paths)?;
        match copy.sources.pop() {
            Some(destination) if copy.sources.len() + heredocs.len() > 0 => Ok(Self { destination, ..copy }),
            _ => refuse!("{} requires at least two arguments: a source and the destination", copy.word()),
        }
    }

    pub fn word(&self) -> &'static str {
        if self.is_add { "ADD" } else { "COPY" }
    }

    /// # Errors
    /// See [`Expander::word`].
    pub fn expanded(&self, expander: &Expander<'_>) -> Result<Self> {
        let option = |text: &Option<String>| {
            let text = text.as_deref().map(|text| expander.word(text)).transpose()?;
            Ok(text.filter(|text| !text.is_empty()))
        };
        let mut documents = self.documents.clone();
        for document in documents.iter_mut().filter(|document| document.expands) {
            document.content = expander.document(&document.content)?;
        }
        Ok(Self {
            sources: expander.each(&self.sources)?,
            documents,
            destination: expander.word(&self.destination)?,
            chown: option(&self.chown)?,
            chmod: option(&self.chmod)?,
            checksum: option(&self.checksum)?,
            ..self.clone()
        })
    }
}
