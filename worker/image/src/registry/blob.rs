//! Downloads one blob: resumes after a broken connection, and verifies the result.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use super::{Failure, Session};
use crate::{
    ImageError, Result, archive::MAX_TEXT, digest::hex_of, manifest::Descriptor, space::Space,
    stream::Digesting,
};

/// As dockerd's `max-download-attempts`.
const ATTEMPTS: u32 = 5;
/// Pause before the second attempt; doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(500);

/// Why an attempt failed.
enum Stop {
    Registry(Failure),
    Disk(ImageError),
    Content(String),
}

impl Session {
    /// Downloads a small blob into memory and verifies it.
    pub(super) async fn small_blob(&self, descriptor: &Descriptor, partial: &Path) -> Result<Vec<u8>> {
        if descriptor.size > MAX_TEXT {
            return Err(ImageError::BadImage(format!(
                "a configuration of {} bytes, and at most {MAX_TEXT} are read",
                descriptor.size
            )));
        }
        let path = self.blob(descriptor, partial, &|_| {}).await?;
        let content = fs::read(&path).map_err(ImageError::io("read", &path));
        let _ = fs::remove_file(&path);
        content
    }

    /// Downloads a blob into the directory `partial` and returns the complete, verified file. `seen` is called with the
    /// number of bytes received so far.
    pub(super) async fn blob(
        &self,
        descriptor: &Descriptor,
        partial: &Path,
        seen: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<PathBuf> {
        let hex = hex_of(&descriptor.digest);
        if hex.len() != 64 || !hex.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(ImageError::BadImage(format!("{:?} is not a sha256 digest", descriptor.digest)));
        }
        let path = partial.join(hex);
        let mut pause = FIRST_PAUSE;
        for attempt in 1.. {
            let stop = match self.attempt(descriptor, &path, seen).await {
                Ok(()) => return Ok(path),
                Err(stop) => stop,
            };
            let (error, again) = match stop {
                Stop::Registry(error) => {
                    let passing = error.is_passing();
                    (self.explain(error), passing)
                }
                Stop::Disk(error) => (error, false),
                Stop::Content(why) => {
                    // The data is wrong; start again from nothing.
                    let _ = fs::remove_file(&path);
                    let message =
                        format!("registry {}: blob {}: {why}", self.image.registry(), descriptor.digest);
                    (ImageError::Registry { message, denied: false }, true)
                }
            };
            if !again || attempt >= ATTEMPTS {
                return Err(error);
            }
            tracing::info!(image = %self.image, digest = %descriptor.digest, %error, "pulled again in {pause:?}");
            tokio::time::sleep(pause).await;
            pause *= 2;
        }
        Err(ImageError::BadImage("no attempt was made".to_owned()))
    }

    async fn attempt(
        &self,
        descriptor: &Descriptor,
        path: &Path,
        seen: &(dyn Fn(u64) + Send + Sync),
    ) -> std::result::Result<(), Stop> {
        let disk = |error: io::Error| Stop::Disk(ImageError::io("write", path)(error));
        let mut have = fs::metadata(path).map_or(0, |there| there.len());
        if have > descriptor.size {
            fs::remove_file(path).map_err(disk)?;
            have = 0;
        }
        if have < descriptor.size {
            self.download(descriptor, path, have, seen).await?;
        }
        let (checked, wanted) = (path.to_owned(), descriptor.digest.clone());
        let digest = tokio::task::spawn_blocking(move || digest_of_file(&checked)).await;
        match digest {
            Ok(Ok(digest)) if digest == wanted => Ok(()),
            Ok(Ok(digest)) => Err(Stop::Content(format!("its content has digest {digest}"))),
            Ok(Err(error)) => Err(disk(error)),
            Err(error) => Err(disk(io::Error::other(error))),
        }
    }

    /// Downloads what comes after the first `have` bytes, or everything if the registry cannot do that.
    async fn download(
        &self,
        descriptor: &Descriptor,
        path: &Path,
        have: u64,
        seen: &(dyn Fn(u64) + Send + Sync),
    ) -> std::result::Result<(), Stop> {
        let disk = |error: io::Error| Stop::Disk(ImageError::io("write", path)(error));
        let (mut response, from) =
            self.client.blob(&descriptor.digest, have).await.map_err(Stop::Registry)?;
        // The size that a registry announces, or sends, cannot be trusted.
        let space = Space::of(path.parent().unwrap_or(Path::new("/")), self.limit).map_err(Stop::Disk)?;
        space.allow(descriptor.size - from).map_err(disk)?;
        let mut file = OpenOptions::new().create(true).append(true).open(path).map_err(disk)?;
        file.set_len(from).map_err(disk)?;
        let mut arrived = from;
        loop {
            let chunk = match response.chunk().await {
                Ok(Some(chunk)) => chunk,
                Err(error) if arrived < descriptor.size => {
                    return Err(Stop::Registry(Failure::interrupted(error)));
                }
                Ok(None) | Err(_) => break,
            };
            arrived += u64::try_from(chunk.len()).unwrap_or_default();
            if arrived > descriptor.size {
                return Err(Stop::Content(format!("it is longer than {} bytes", descriptor.size)));
            }
            // Other layers are downloaded at the same time; together they may need more than each was allowed.
            space.look(arrived - from).map_err(disk)?;
            file.write_all(&chunk).map_err(disk)?;
            seen(arrived);
        }
        if arrived < descriptor.size {
            let short = format!("the download ended after {arrived} of {} bytes", descriptor.size);
            return Err(Stop::Registry(Failure::Interrupted(short)));
        }
        Ok(())
    }
}

fn digest_of_file(path: &Path) -> io::Result<String> {
    let mut content = Digesting::new(File::open(path)?);
    io::copy(&mut content, &mut io::sink())?;
    Ok(content.finish())
}
