//! Sizes of directories.

use std::path::PathBuf;

/// Bytes of all files below a directory. Files that disappear meanwhile are skipped.
pub async fn size_of_dir(dir: PathBuf) -> u64 {
    let walk = move || {
        let mut sum = 0;
        let mut left = vec![dir];
        while let Some(dir) = left.pop() {
            for entry in std::fs::read_dir(&dir).into_iter().flatten().flatten() {
                // For a symbolic link, that of the link itself.
                match entry.metadata() {
                    Ok(meta) if meta.is_dir() => left.push(entry.path()),
                    Ok(meta) => sum += meta.len(),
                    Err(_) => {}
                }
            }
        }
        sum
    };
    tokio::task::spawn_blocking(walk).await.unwrap_or_default()
}
