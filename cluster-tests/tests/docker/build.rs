//! `docker build` with our own builder.

use std::fs;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, builds, docker::CLIENT, image::IMAGE};
use skip::Need;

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
    ensure!(host.docker(&build)?.matches("Using cache").count() == 3, "both stages are cached");
    ensure!(host.docker(&["run", "--rm", "--network", "none", "app", "cat", "/b"])? == "given");
    write("RUN exit 3")?;
    host.docker_says(&build, 3, &["returned a non-zero code: 3"])?;
    write("RUN --mount=type=ssh,required true")?;
    host.docker_says(&build, 1, &["ssh"])
}

#[test]
fn generated_dockerfiles_give_dockerds_images() -> Result<()> {
    let tools = [("git", "git"), ("xz", "xz-utils"), ("bzip2", "bzip2")];
    if skip::unless(&tools.map(|(program, package)| Need::Tool { program, package })) {
        return Ok(());
    }
    let lab = builds::Lab::new()?;
    let agreements = (40..48).map(|seed| lab.judge(seed).context(seed)).collect::<Result<Vec<_>>>()?;
    ensure!(agreements.contains(&builds::Agreement::SameImage), "{agreements:?}");
    Ok(())
}

#[test]
fn build_knows_heredocs_modes_and_mounts() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let (dir, token) = (host.dir().join("context"), host.dir().join("token"));
    fs::create_dir(&dir)?;
    fs::write(&token, "hush")?;
    fs::write(dir.join("input"), "bound")?;
    let dockerfile = format!(
        r#"# syntax=docker/dockerfile:1
FROM {IMAGE}
ARG ROUND
COPY --chmod=750 --link <<'END' /bin/greet
#!/bin/sh
echo "hello $1"
END
RUN --mount=type=cache,target=/cache --mount=type=secret,id=token --mount=source=input,target=/input <<END
echo -n $ROUND >>/cache/rounds
cat /cache/rounds /run/secrets/token /input >/made
END
"#
    );
    fs::write(dir.join("Dockerfile"), dockerfile)?;
    let build = |round: &str| {
        let (secret, round) =
            (format!("--secret=id=token,src={}", token.display()), format!("--build-arg=ROUND={round}"));
        host.rnctl(&["build", "--network=none", "-t=app", &secret, &round, dir.to_str().unwrap()])?;
        let script = "greet $(cat /made) && stat -c %a /bin/greet && ! ls -d /cache /input /run/secrets/token 2>/dev/null | grep .";
        host.rnctl(&["run", "--rm", "--network=none", "app", "sh", "-c", script])
    };
    ensure!(build("1")? == "hello 1hushbound\n750");
    ensure!(build("2")? == "hello 12hushbound\n750");
    ensure!(host.http("POST", "/build/prune?all=1")?.status == 200);
    ensure!(build("3")? == "hello 3hushbound\n750");
    Ok(())
}
