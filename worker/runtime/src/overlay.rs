//! Where a container's own layer is: `<data root>/overlay2/<id>`, as in Docker. Log shippers walk through `containers`, and must
//! not get into a container's files; cAdvisor finds the layer by Docker's `mount-id`.
//!
//! The container's directory has the links `upper` and `work`. Earlier releases have directories under these names, so each reads
//! what the other has made.

use std::{
    fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

const DIR: &str = "overlay2";

/// For the container with the directory `container`.
fn dir_of(container: &Path) -> PathBuf {
    let data_root = container.ancestors().nth(2).unwrap_or(container);
    data_root.join(DIR).join(container.file_name().unwrap_or_default())
}

/// Where its root file system is mounted, in its own mount namespace only.
pub fn mount_point(container: &Path) -> PathBuf {
    dir_of(container).join("merged")
}

/// Its writable layer, without a link on the way.
pub fn upper(container: &Path) -> PathBuf {
    let path = container.join("upper");
    path.canonicalize().unwrap_or(path)
}

/// Creates what is missing. Blocks.
pub fn create(container: &Path) -> io::Result<()> {
    let (dir, id) = (dir_of(container), container.file_name().unwrap_or_default());
    fs::create_dir_all(mount_point(container))?;
    for (link, name) in [("upper", "diff"), ("work", "work")] {
        if !container.join(link).exists() {
            fs::create_dir_all(dir.join(name))?;
            match symlink(Path::new("../..").join(DIR).join(id).join(name), container.join(link)) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                linked => linked?,
            }
        }
    }
    let mount_id = dir.join("mount-id");
    if mount_id.exists() {
        Ok(())
    } else {
        durable::save_unsynced(&mount_id, id.as_encoded_bytes(), durable::PUBLIC)
    }
}

/// Blocks.
pub fn remove(container: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir_of(container)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Creates the common directories, and removes the layers of containers that are gone. Those of damaged ones stay. Blocks.
pub fn open(data_root: &Path) -> io::Result<()> {
    durable::create_private_dir(&data_root.join(DIR))?;
    let database = data_root.join("image/overlay2/layerdb");
    fs::create_dir_all(&database)?;
    let _ = symlink(Path::new("../../..").join(DIR), database.join("mounts"));

    let containers = data_root.join("containers");
    let names =
        |dir: &Path| fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>();
    let existing = names(&containers)?;
    for id in names(&data_root.join(DIR))? {
        if !existing.iter().any(|name| name.as_encoded_bytes().starts_with(id.as_encoded_bytes())) {
            let _ = remove(&containers.join(id));
        }
    }
    Ok(())
}
