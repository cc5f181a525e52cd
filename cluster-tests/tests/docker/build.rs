//! `docker build`, with our own builder and with BuildKit.

use std::{env, fs, os::unix::fs::symlink};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster, builds,
    docker::CLIENT,
    image::{self, IMAGE},
    lan::run,
    registry::Registry,
};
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

/// Neither Debian nor conda-forge has a `buildkitd`, so the image is made of the machine's.
#[test]
#[ignore = "needs buildkitd, docker-compose 2 or later, and a docker-buildx that reports 0.17 or later, on the PATH"]
fn buildx_builds_into_the_store_by_a_buildkit_container() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let find = |name: &str| {
        let path = env::var_os("PATH").unwrap_or_default();
        env::split_paths(&path).map(|dir| dir.join(name)).find(|path| path.exists()).context(name.to_owned())
    };
    let [root, dir, plugins] =
        ["buildkit", "context", ".docker/cli-plugins"].map(|name| host.dir().join(name));
    for dir in [&root, &dir, &plugins] {
        fs::create_dir_all(dir)?;
    }
    for plugin in ["docker-buildx", "docker-compose"] {
        symlink(find(plugin)?, plugins.join(plugin))?;
    }
    let docker = |line: &str| {
        let mut command = host.docker_command(&Vec::from_iter(line.split(' ')));
        let command = command
            .env_remove("DOCKER_BUILDKIT")
            .env("DOCKER_CONFIG", host.dir().join(".docker"))
            .current_dir(&dir);
        anyhow::Ok(String::from_utf8(run(command)?.stdout)?.trim().to_owned())
    };
    let registry =
        Registry::start(&host.ns, ([127, 0, 0, 1], 5000).into(), &host.dir().join("registry"), false)?;
    let (base, app) = (registry.name("base"), registry.name("app"));
    host.rnctl(&["tag", IMAGE, &base])?;
    host.rnctl(&["push", &base])?;
    let steps = "RUN --mount=type=secret,id=token cat /run/secrets/token >/made\nCMD cat /made";
    fs::write(dir.join("Dockerfile"), format!("FROM {base}\n{steps}"))?;
    fs::write(dir.join("token"), "hush")?;
    let secret = "--secret id=token,src=token";
    let refusal = format!("{:?}", docker(&format!("build {secret} .")).unwrap_err());
    ensure!(refusal.contains("DOCKER_BUILDKIT=0"), "{refusal}");

    image::copy_program(&find("runc")?, &root)?;
    fs::copy(find("buildkitd")?, root.join("bin/buildkitd"))?;
    fs::write(
        root.join("Dockerfile"),
        format!("FROM {IMAGE}\nCOPY . /\nVOLUME /var/lib/buildkit\nENTRYPOINT [\"buildkitd\"]"),
    )?;
    host.rnctl(&["build", "-t", "moby/buildkit:buildx-stable-1", root.to_str().unwrap()])?;
    let id = docker(&format!("build -q {secret} ."))?;
    ensure!(host.rnctl(&["run", "--rm", &id])? == "hush");
    docker(&format!("build {secret} --push -t {app} ."))?;
    ensure!(
        host.rnctl(&["run", "--rm", &app])? == "hush" && host.rnctl(&["pull", &app])?.contains("up to date")
    );
    docker(&format!("build {secret} --output out ."))?;
    ensure!(fs::read_to_string(dir.join("out/made"))? == "hush");

    let service = |word| {
        format!(
            "{{build: {{dockerfile_inline: \"FROM {base}\\nRUN echo {word} >/made\"}}, command: cat /made}}"
        )
    };
    fs::write(
        dir.join("compose.yml"),
        format!("services: {{a: {}, b: {}}}", service("first"), service("second")),
    )?;
    let said = docker("compose up --build")?;
    ensure!(said.contains("first") && said.contains("second"), "{said}");
    ensure!(docker("builder prune -af")?.contains("Total"));
    Ok(())
}
