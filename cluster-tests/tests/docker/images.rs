//! `docker save` and `docker push`, with Debian's unmodified client.

use std::{fs, net::SocketAddr};

use anyhow::{Result, ensure};
use cluster_tests::{
    Cluster,
    docker::CLIENT,
    image::IMAGE,
    registry::{Registry, USER},
};

#[test]
fn a_saved_image_is_the_same_when_it_is_loaded() -> Result<()> {
    if skip::unless(&[CLIENT]) {
        return Ok(());
    }
    let cluster = Cluster::without_swarm(2)?;
    let (host, other) = (&cluster.hosts[0], &cluster.hosts[1]);
    let id = |host: &cluster_tests::Host, name: &str| {
        host.docker(&["image", "inspect", "--format", "{{.Id}}", name])
    };
    let image = id(host, IMAGE)?;
    other.docker(&["rmi", IMAGE])?;
    let file = host.dir().join("saved.tar").display().to_string();
    host.docker(&["tag", IMAGE, "second:name"])?;
    host.docker(&["save", "-o", &file, IMAGE, "second:name"])?;
    let mut tar = tar::Archive::new(fs::File::open(&file)?);
    let names = tar.entries()?.map(|e| Ok(e?.path()?.display().to_string())).collect::<Result<Vec<_>>>()?;
    ensure!(
        names.iter().filter(|n| n.starts_with("blobs/sha256/") && n.len() == 77).count() == 3,
        "{names:?}"
    );
    ensure!(names.ends_with(&["index.json", "manifest.json", "oci-layout"].map(String::from)), "{names:?}");
    let said = other.docker(&["load", "-i", &file])?;
    ensure!(said.contains("Loaded image: testweb:1") && said.contains("Loaded image: second:name"), "{said}");
    ensure!(id(other, IMAGE)? == image && id(other, "second:name")? == image, "the same id");
    ensure!(other.docker(&["run", "--rm", "--network", "none", IMAGE, "echo", "hi"])? == "hi");
    ensure!(other.docker(&["image", "inspect", "--format", "{{.RepoDigests}}", IMAGE])? == "[]");
    // An image that was loaded can be saved again, and the archive is identical. An image saved by its id has no name.
    let again = other.dir().join("again.tar").display().to_string();
    other.docker(&["save", "-o", &again, IMAGE, "second:name"])?;
    ensure!(fs::read(&file)? == fs::read(&again)?, "bit by bit");
    other.docker(&["save", "-o", &again, &image])?;
    other.docker(&["rmi", IMAGE, "second:name"])?;
    ensure!(other.docker(&["load", "-i", &again])?.contains(&format!("Loaded image ID: {image}")));
    host.docker_says(&["save", "-o", &file, "none:1"], 1, &["No such image: none:1"])?;
    // The disk space that this needs.
    let records: u64 = fs::read_dir(host.data_root().join("images/tars"))?
        .map(|entry| Ok(entry?.metadata()?.len()))
        .sum::<Result<u64>>()?;
    ensure!(records > 0 && records < 20_000, "{records} bytes");
    host.docker(&["rmi", "-f", &image])?;
    ensure!(fs::read_dir(host.data_root().join("images/tars"))?.next().is_none(), "gone with the layer");
    Ok(())
}

#[test]
fn a_pushed_image_is_pulled_by_others() -> Result<()> {
    if skip::unless(&[CLIENT, skip::Need::Tool { program: "docker-registry", package: "docker-registry" }]) {
        return Ok(());
    }
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let addr = SocketAddr::from(([127, 0, 0, 1], 5000));
    let open = Registry::start(&host.ns, addr, &host.dir().join("registry"), false)?;
    let name = open.name("team/app:1");
    host.docker(&["tag", IMAGE, &name])?;
    let said = host.docker(&["push", &name])?;
    ensure!(said.contains("The push refers to repository [127.0.0.1:5000/team/app]"), "{said}");
    ensure!(said.contains("Pushed") && said.contains("1: digest: sha256:"), "{said}");
    let digest = said.split_whitespace().find(|word| word.starts_with("sha256:")).unwrap().to_owned();
    let digests = host.docker(&["image", "inspect", "--format", "{{.RepoDigests}}", &name])?;
    ensure!(digests.contains(&format!("team/app@{digest}")), "{digests}");
    // Layers that the registry already has are not sent again.
    let second = open.name("team/app:2");
    host.docker(&["tag", IMAGE, &second])?;
    let said = host.docker(&["push", &second])?;
    ensure!(said.contains("Layer already exists") && said.contains(&digest), "{said}");
    let id = host.docker(&["image", "inspect", "--format", "{{.Id}}", &name])?;
    host.docker(&["rmi", "-f", &id])?;
    host.docker(&["pull", &name])?;
    ensure!(host.docker(&["image", "inspect", "--format", "{{.Id}}", &name])? == id, "the same id");
    ensure!(host.docker(&["run", "--rm", "--network", "none", &name, "echo", "hi"])? == "hi");
    host.docker_says(&["push", &open.name("team/none:1")], 1, &["does not exist locally with the tag"])?;
    // Push all tags of a repository, including an image that was pulled.
    host.docker(&["tag", &name, &second])?;
    let said = host.docker(&["push", "-a", &open.name("team/app")])?;
    ensure!(said.contains("1: digest:") && said.contains("2: digest:"), "{said}");
    // And pull them.
    let repository = open.name("team/app");
    for client in [cluster_tests::Host::docker, cluster_tests::Host::rnctl] {
        host.docker(&["rmi", "-f", &id])?;
        let said = client(host, &["pull", "-a", &repository])?;
        ensure!(said.ends_with(&repository), "{said}");
        for tagged in [&name, &second] {
            ensure!(host.docker(&["image", "inspect", "--format", "{{.Id}}", tagged])? == id, "{tagged}");
        }
    }
    drop(open);

    let closed = Registry::start(&host.ns, addr, &host.dir().join("closed"), true)?;
    host.docker_says(&["push", &name], 1, &["push access denied for 127.0.0.1:5000/team/app"])?;
    host.docker(&["login", "-u", USER.0, "-p", USER.1, &addr.to_string()])?;
    ensure!(host.docker(&["push", &name])?.contains("1: digest: sha256:"));
    drop(closed);
    Ok(())
}
