//! The images that virtual machines boot, and the disk with this build's programs.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};
use skip::Need;

use crate::{
    host::{binary, target_dir},
    lan::run,
    repository,
};

/// The need for the emulator.
pub fn emulator() -> Need<'static> {
    Need::Made { path: Path::new("/usr/bin/qemu-system-x86_64"), target: "test-vm" }
}

/// The directory with kernel, initial RAM disk and root disk. `cluster-tests/vm/image.sh` fills it.
pub fn images() -> Result<PathBuf> {
    Ok(target_dir()?.join("vm"))
}

/// The path of the package that the target `deb` or `rpm` creates. It may not exist.
pub fn package(target: &str) -> Result<PathBuf> {
    Ok(target_dir()?.join(format!("packages/rn.{target}")))
}

/// The shared libraries of a program that are not Debian's, such as a RocksDB from `ROCKSDB_LIB_DIR`.
fn foreign_libraries(program: &Path) -> Result<Vec<PathBuf>> {
    let listed = String::from_utf8(run(Command::new("ldd").arg(program))?.stdout)?;
    let paths = listed.split_whitespace().map(PathBuf::from).filter(|word| word.is_absolute());
    let is_debians = |path: &Path| ["/lib", "/lib64", "/usr/lib"].iter().any(|dir| path.starts_with(dir));
    Ok(paths.filter(|path| !is_debians(path)).collect())
}

/// Creates a disk at `path` that contains the files of `make install`, the directory `deploy`, the tests' programs in
/// `bin`, what a machine's root lacks to run the daemon in `libraries`, and `rn.deb` and `rn.rpm` if they exist.
pub fn programs(path: &Path) -> Result<()> {
    let tree = path.with_extension("tree");
    let source = repository::path(".");
    let built = binary("rnd")?;
    let built = built.parent().context("a program has a folder")?;
    run(Command::new(source.join("deploy/scripts/install.sh")).args([built, &tree]))?;
    fs::create_dir(tree.join("bin"))?;
    for name in ["rn-vm", "rn-testd"] {
        fs::copy(binary(name)?, tree.join("bin").join(name))?;
    }
    let libraries = tree.join("libraries");
    fs::create_dir(&libraries)?;
    for library in foreign_libraries(&built.join("rnd"))? {
        run(Command::new("cp").arg("--parents").args([&library, &libraries]))?;
    }
    run(Command::new("cp").arg("-r").arg(source.join("deploy")).arg(&tree))?;
    for target in ["deb", "rpm"] {
        if package(target)?.exists() {
            fs::copy(package(target)?, tree.join(format!("rn.{target}")))?;
        }
    }
    // Symbols are not needed there.
    let installed = ["rnd", "rn-shim", "rnctl"].map(|name| tree.join("usr/local/bin").join(name));
    run(Command::new("strip").args(installed))?;
    // The image is sparse, so its free space costs nothing.
    run(Command::new("mkfs.ext4")
        .args(["-q", "-O", "^has_journal", "-m", "0", "-d"])
        .args([&tree, path])
        .arg("2G"))?;
    fs::remove_dir_all(tree)?;
    Ok(())
}
