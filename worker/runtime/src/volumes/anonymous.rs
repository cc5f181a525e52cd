//! Volumes that no user has named. Pure.

use image::ImageConfig;
use proto::{
    model::{ContainerId, Mount, MountKind},
    rules::mount::clean,
};

use super::digest;

/// How many of a name's 64 digits are a digest. The others are the mount's number.
const DIGEST: usize = 60;

/// A name like Docker's random ones, from which [`is_made_for`] can tell the container although nothing else is left of it.
fn name(id: &ContainerId, n: usize) -> String {
    format!("{:.DIGEST$}{n:04x}", digest(&format!("{id}-{n}")))
}

/// Whether a volume was named for this container, now or by earlier versions, which used `<id>-<number>`.
pub(super) fn is_made_for(id: &ContainerId, volume: &str) -> bool {
    match volume.strip_prefix(id.as_str()).and_then(|rest| rest.strip_prefix('-')) {
        Some(n) => n.parse::<usize>().is_ok(),
        None => {
            let n = volume.get(DIGEST..).and_then(|n| usize::from_str_radix(n, 16).ok());
            n.is_some_and(|n| name(id, n) == volume)
        }
    }
}

/// Mounts for the image's volumes at whose paths nothing else is mounted.
pub fn of_image(mounts: &[Mount], image: &ImageConfig) -> Vec<Mount> {
    let mut more = Vec::<Mount>::new();
    for path in image.volumes.keys() {
        let target = if path.starts_with('/') { path.clone() } else { format!("/{path}") };
        if mounts.iter().chain(&more).all(|mount| clean(&mount.target) != clean(&target)) {
            more.push(Mount { kind: MountKind::Volume, target, ..Mount::default() });
        }
    }
    more
}

/// Adds the image's volumes to the mounts of a new container, and names all that have no name. They get this `driver`,
/// unless they have one.
pub fn name_anonymous(id: &ContainerId, mounts: &mut Vec<Mount>, image: &ImageConfig, driver: &str) {
    mounts.extend(of_image(mounts, image));
    for (n, mount) in mounts.iter_mut().enumerate() {
        if mount.kind == MountKind::Volume && mount.source.is_empty() {
            mount.source = name(id, n);
            mount.set_anonymous();
            if mount.driver.is_empty() {
                driver.clone_into(&mut mount.driver);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frozen_name_tells_its_container() {
        let volume = "15c346862fa24ee0f6fa39b243300c1f5632404db7027bbd3af40a98cc9e0001";
        assert!("ab".repeat(32).parse().is_ok_and(|id| is_made_for(&id, volume)));
    }

    #[test]
    fn names_have_64_digits_and_tell_their_container() {
        let (id, other) = (ContainerId::random(), ContainerId::random());
        for volume in [name(&id, 0), name(&id, 300)] {
            assert!(volume.len() == 64 && volume.bytes().all(|byte| byte.is_ascii_hexdigit()), "{volume}");
            assert!(is_made_for(&id, &volume) && !is_made_for(&other, &volume));
        }
        assert!(is_made_for(&id, &format!("{id}-2")));
        assert!(!is_made_for(&id, &format!("{id}-backup")) && !is_made_for(&id, "data"));
    }
}
