//! Downloads one blob: resumes after a broken connection, and verifies the result.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    path::{Path, PathBuf},
};

use super::{Client, Failure};
use crate::{
    ImageError, Result, UnpackLimit, archive::MAX_TEXT, digest::hex_of, manifest::Descriptor, space::Space,
    stream::Digesting,
};

/// The download of a blob into a directory, which may have a part of it already.
pub struct BlobDownload<'a> {
    pub client: &'a Client,
    pub descriptor: &'a Descriptor,
    pub dir: PathBuf,
    pub limit: UnpackLimit,
}

impl BlobDownload<'_> {
    /// Returns a small blob's verified content.
    pub async fn into_memory(self) -> Result<Vec<u8>> {
        if self.descriptor.size > MAX_TEXT {
            return Err(ImageError::BadImage(format!(
                "a configuration of {} bytes, and at most {MAX_TEXT} are read",
                self.descriptor.size
            )));
        }
        let path = self.into_file(&|_| {}).await?;
        let content = fs::read(&path).map_err(ImageError::io("read", &path));
        let _ = fs::remove_file(&path);
        content
    }

    /// Returns the complete, verified file. `seen` is called with the number of bytes received so far.
    pub async fn into_file(self, seen: &(dyn Fn(u64) + Send + Sync)) -> Result<PathBuf> {
        let hex = hex_of(&self.descriptor.digest);
        if hex.len() != 64 || !hex.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(ImageError::BadImage(format!("{:?} is not a sha256 digest", self.descriptor.digest)));
        }
        let path = self.dir.join(hex);
        self.client.retrying(|| self.attempt(&path, seen)).await?;
        Ok(path)
    }

    async fn attempt(
        &self,
        path: &Path,
        seen: &(dyn Fn(u64) + Send + Sync),
    ) -> std::result::Result<(), Failure> {
        let disk = |error: io::Error| ImageError::io("write", path)(error);
        let mut have = fs::metadata(path).map_or(0, |there| there.len());
        if have > self.descriptor.size {
            fs::remove_file(path).map_err(disk)?;
            have = 0;
        }
        if have < self.descriptor.size {
            self.download(path, have, seen).await?;
        }
        let checked = path.to_owned();
        let digest = tokio::task::spawn_blocking(move || digest_of_file(&checked)).await;
        match digest.map_err(io::Error::other).flatten().map_err(disk)? {
            digest if digest == self.descriptor.digest => Ok(()),
            digest => Err(self.discard(path, &format!("its content has digest {digest}"))),
        }
    }

    /// The data is wrong; the next attempt starts from nothing.
    fn discard(&self, path: &Path, why: &str) -> Failure {
        let _ = fs::remove_file(path);
        Failure::Interrupted(format!("blob {}: {why}", self.descriptor.digest))
    }

    /// Downloads what comes after the first `have` bytes, or everything if the registry cannot do that.
    async fn download(
        &self,
        path: &Path,
        have: u64,
        seen: &(dyn Fn(u64) + Send + Sync),
    ) -> std::result::Result<(), Failure> {
        let disk = |error: io::Error| ImageError::io("write", path)(error);
        let size = self.descriptor.size;
        let (mut response, from) = self.client.blob(&self.descriptor.digest, have).await?;
        // The size that a registry announces, or sends, cannot be trusted.
        let space = Space::of(&self.dir, self.limit)?;
        space.allow(size - from).map_err(disk)?;
        let mut file = OpenOptions::new().create(true).append(true).open(path).map_err(disk)?;
        file.set_len(from).map_err(disk)?;
        let mut arrived = from;
        loop {
            let chunk = match response.chunk().await {
                Ok(Some(chunk)) => chunk,
                Err(error) if arrived < size => return Err(Failure::interrupted(error)),
                Ok(None) | Err(_) => break,
            };
            arrived += u64::try_from(chunk.len()).unwrap_or_default();
            if arrived > size {
                return Err(self.discard(path, &format!("it is longer than {size} bytes")));
            }
            // Other layers are downloaded at the same time; together they may need more than each was allowed.
            space.look(arrived - from).map_err(disk)?;
            file.write_all(&chunk).map_err(disk)?;
            seen(arrived);
        }
        if arrived < size {
            return Err(Failure::Interrupted(format!("the download ended after {arrived} of {size} bytes")));
        }
        Ok(())
    }
}

fn digest_of_file(path: &Path) -> io::Result<String> {
    let mut content = Digesting::new(File::open(path)?);
    io::copy(&mut content, &mut io::sink())?;
    Ok(content.finish())
}
