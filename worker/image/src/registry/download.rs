//! Downloads files from web servers: for `ADD`, for build contexts and for `import`.

use std::{
    fs::File,
    io::{self, Seek, Write},
    path::Path,
    time::SystemTime,
};

use chrono::DateTime;
use reqwest::{Response, Url, header::LAST_MODIFIED};

use super::{Failure, Registries, answer, connection::web_client};
use crate::{ImageError, Result, space::Space, stream::Digesting};

/// A downloaded file, which is deleted when it is closed.
#[derive(Debug)]
pub struct Download {
    /// Its time of modification is the server's, or 1970 as in Docker.
    pub file: File,
    /// The last part of the address's path; empty if it has none.
    pub name: String,
}

impl Download {
    /// Checks its digest, `sha256:…`. Blocks.
    pub fn verify(&mut self, expected: &str) -> Result<()> {
        if !expected.starts_with("sha256:") {
            return Err(ImageError::Invalid(format!("invalid checksum {expected}: write sha256:HEX")));
        }
        let mut reader = Digesting::new(&self.file);
        let read = io::copy(&mut reader, &mut io::sink());
        let found = reader.finish();
        read.and_then(|_| self.file.rewind()).map_err(ImageError::io("read", Path::new(&self.name)))?;
        if found != expected {
            return Err(ImageError::Invalid(format!(
                "digest mismatch: {} has {found}, not {expected}",
                self.name
            )));
        }
        Ok(())
    }
}

impl Registries {
    /// Downloads a file by HTTP or HTTPS, through the proxies for registries.
    pub async fn download(&self, address: &str) -> Result<Download> {
        let url = Url::parse(address).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let url =
            url.ok_or_else(|| ImageError::Invalid(format!("{address:?} is not an HTTP or HTTPS address")))?;
        let name = file_name(&url);
        // Without password and query, which may be secrets.
        let shown = url.origin().ascii_serialization() + url.path();
        let fetching = async {
            let request = web_client(&self.config())?.get(url);
            self.spool(answer::successful(request.send().await?).await?).await
        };
        match fetching.await {
            Ok(file) => Ok(Download { file, name }),
            Err(Failure::Local(error)) => Err(error),
            Err(failure) => {
                let message = format!("failed to GET {shown}: {failure}");
                Err(match failure.is_not_found() {
                    true => ImageError::NotFound(message),
                    false => ImageError::Registry { message, denied: false },
                })
            }
        }
    }

    async fn spool(&self, mut response: Response) -> std::result::Result<File, Failure> {
        let dir = self.store.new_dir();
        let disk = |error: io::Error| ImageError::io("download into", &dir)(error);
        let modified = response.headers().get(LAST_MODIFIED).and_then(|value| value.to_str().ok());
        let modified = modified.and_then(|text| DateTime::parse_from_rfc2822(text).ok());
        let space = Space::of(&dir, self.store.limit)?;
        let (mut file, mut size) = (tempfile::tempfile_in(&dir).map_err(disk)?, 0);
        while let Some(chunk) = response.chunk().await.map_err(Failure::interrupted)? {
            size += chunk.len() as u64;
            space.look(size).and_then(|()| file.write_all(&chunk)).map_err(disk)?;
        }
        let modified = modified.map_or(SystemTime::UNIX_EPOCH, SystemTime::from);
        file.set_modified(modified).and_then(|()| file.rewind()).map_err(disk)?;
        Ok(file)
    }
}

/// The last part of the decoded path, unless that is no name of a file.
fn file_name(url: &Url) -> String {
    let path = percent_encoding::percent_decode_str(url.path()).decode_utf8_lossy();
    path.trim_end_matches('/')
        .rsplit('/')
        .next()
        .filter(|name| !matches!(*name, "." | ".."))
        .unwrap_or_default()
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_name_is_decoded_and_stays_in_its_directory() {
        for (path, name) in
            [("v1/a%20b%2B1.jar?c=d", "a b+1.jar"), ("..%2Fa", "a"), ("a%2F..", ""), ("a/", "a")]
        {
            assert_eq!(
                Url::parse(&format!("http://host/{path}")).map(|url| file_name(&url)),
                Ok(name.into())
            );
        }
    }
}
