//! `docker build` with the classic builder.

use std::fs;

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, docker::CLIENT, image::IMAGE};

#[test]
fn build_runs_stages_reuses_them_and_explains_failures() -> Result<()> {
    if skip::unless(&[CLIENT]) {
        return Ok(());
    }
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let dir = host.dir().join("context");
    fs::create_dir(&dir)?;
    let write = |steps: &str| fs::write(dir.join("Dockerfile"), format!("FROM {IMAGE}\n{steps}"));
    let build = ["build", "--network", "none", "--build-arg", "A=given", "-t", "app", dir.to_str().unwrap()];

    write(&format!("ARG A\nRUN echo $A >/a\nFROM {IMAGE}\nCOPY --from=0 /a /b"))?;
    ensure!(host.docker(&build)?.ends_with("Successfully tagged app:latest"));
    ensure!(host.docker(&build)?.matches("Using cache").count() == 2, "both stages are cached");
    ensure!(host.docker(&["run", "--rm", "--network", "none", "app", "cat", "/b"])? == "given");
    write("RUN exit 3")?;
    host.docker_says(&build, 3, &["returned a non-zero code: 3"])?;
    write("RUN --mount=type=cache,target=/c true")?;
    host.docker_says(&build, 1, &["requires BuildKit", "rn has no BuildKit"])
}
