//! Mounts the files of a container that does not run, for a single thread; the mounts vanish with the thread.

use std::{
    io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
};

use image::tree::Tree;
use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
};
use oci_spec::runtime::{Mount, Root};
use shim_wire::{DEV_ASIDE, SPEC_FILE, ShimSpec, StagedVolume, VolumeMount, volume};

use crate::{Result, bundle::bind_source, overlay, prepare};

/// The parts that make up the container's files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stopped {
    /// The container's directory with `lower`, `upper` and `work`.
    pub dir: PathBuf,
    /// Mounts over its root file system.
    pub binds: Vec<Bind>,
    /// File systems to mount as volumes, before anything else.
    pub file_systems: Vec<VolumeMount>,
    /// Volumes to mount at the sources of `binds`.
    pub staged: Vec<StagedVolume>,
    /// Created if it is missing, as at the first start; empty for none.
    pub working_dir: PathBuf,
    /// The root file system is read-only.
    pub read_only: bool,
}

/// A file or directory of the host that is mounted into the container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bind {
    /// Path on the host.
    pub source: PathBuf,
    /// Path in the container.
    pub target: PathBuf,
    pub read_only: bool,
    /// If it is empty, it is first filled with the image's content at that path.
    pub filled: bool,
}

impl Stopped {
    /// Reads the OCI configuration with which the container was created. Blocks.
    pub fn of(dir: &Path) -> Result<Self> {
        // Without it, the container's own files are still there.
        let Some(oci) = prepare::load_oci(dir)? else {
            return Ok(Self { dir: dir.to_owned(), ..Self::default() });
        };
        let bind = |mount: &Mount| {
            let in_dev =
                mount.destination().strip_prefix(DEV_ASIDE).map(|below| Path::new("/dev").join(below));
            Some(Bind {
                source: bind_source(mount).filter(|source| source.exists())?.to_owned(),
                target: in_dev.unwrap_or_else(|_| mount.destination().clone()),
                read_only: mount.options().iter().flatten().any(|option| option == "ro"),
                filled: false,
            })
        };
        let spec =
            serde_json::from_slice::<ShimSpec>(&std::fs::read(dir.join(SPEC_FILE)).unwrap_or_default());
        Ok(Self {
            dir: dir.to_owned(),
            binds: oci.mounts().iter().flatten().filter_map(bind).collect(),
            file_systems: spec.map(|spec| spec.volume_mounts).unwrap_or_default(),
            read_only: oci.root().as_ref().and_then(Root::readonly) == Some(true),
            ..Self::default()
        })
    }

    /// Mounts everything for this thread, which must not be shared; with `volumes`, also what is mounted over the root file
    /// system.
    pub fn mount(&self, volumes: bool) -> io::Result<Tree> {
        unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_FS)?;
        let none = None::<&str>;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
        // Relative names, so that the paths of many layers fit into one mount and contain no special characters.
        std::env::set_current_dir(&self.dir)?;
        let mut layers: Vec<u32> = std::fs::read_dir("lower")?
            .flatten()
            .filter_map(|entry| entry.file_name().to_str().and_then(|name| name.parse().ok()))
            .collect();
        layers.sort_unstable();
        let lower: Vec<String> = layers.iter().map(|n| format!("lower/{n}")).collect();
        let mut options = format!("index=off,lowerdir={},upperdir=upper,workdir=work", lower.join(":"));
        options.extend(userns::current().map(|_| ",userxattr"));
        let root = overlay::mount_point(&self.dir);
        std::fs::create_dir_all(&root)?;
        mount(Some("overlay"), &root, Some("overlay"), MsFlags::empty(), Some(options.as_str()))?;
        let tree = Tree::new(&root)?;
        if self.working_dir.is_absolute() {
            // If there is no place for it, the start says so.
            let _ = tree.make_dirs(&self.working_dir);
        }
        if volumes {
            self.file_systems.iter().try_for_each(volume::mount_file_system)?;
            self.staged.iter().try_for_each(volume::stage)?;
            for bind in &self.binds {
                self.bind(&tree, bind)?;
            }
        }
        if self.read_only {
            volume::restrict(&root, MsFlags::MS_RDONLY)?;
        }
        std::env::set_current_dir("/")?;
        Ok(tree)
    }

    fn bind(&self, tree: &Tree, bind: &Bind) -> io::Result<()> {
        let target = match tree.open(&bind.target, libc::O_PATH) {
            Ok(target) => target,
            // The mount point is normally created with the first run.
            Err(_) if bind.source.is_dir() && !self.read_only => {
                tree.make_dirs(&bind.target)?;
                tree.open(&bind.target, libc::O_PATH | libc::O_DIRECTORY)?
            }
            Err(_) => return Ok(()),
        };
        if bind.filled {
            volume::fill(&target, &bind.source)?;
        }
        let path = format!("/proc/self/fd/{}", target.as_raw_fd());
        let none = None::<&str>;
        mount(Some(&bind.source), path.as_str(), none, MsFlags::MS_BIND | MsFlags::MS_REC, none)?;
        if bind.read_only {
            let mounted = tree.open(&bind.target, libc::O_PATH)?;
            let path = format!("/proc/self/fd/{}", mounted.as_raw_fd());
            volume::restrict(Path::new(&path), MsFlags::MS_RDONLY)?;
        }
        Ok(())
    }
}
