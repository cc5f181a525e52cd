//! Compares rn's builder with Docker's, on Dockerfiles and contexts that are generated from a seed.
//!
//! BuildKit is the reference. What it refuses, rn refuses too, or builds as Docker's classic builder does.

mod base;
mod context;
mod dockerfile;
mod snapshot;

use std::{
    fmt, fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, bail, ensure};

use self::{dockerfile::Recipe, snapshot::Snapshot};
use crate::{
    Cluster, Host,
    bench::{dockerd::Dockerd, packages::unpacked_from},
    chaos::dice::Dice,
    lan::run,
    stand_in::{answer, serve},
};

/// What has become of a seed on which the builders agree.
#[derive(Debug, PartialEq, Eq)]
pub enum Agreement {
    SameImage,
    /// With BuildKit's reason.
    BothRefuse(String),
    /// BuildKit has refused it.
    SameAsClassic,
}

impl fmt::Display for Agreement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SameImage => f.write_str("gave BuildKit's image"),
            Self::SameAsClassic => f.write_str("gave the classic builder's image"),
            Self::BothRefuse(reason) => write!(f, "was refused by both ({reason})"),
        }
    }
}

/// An image, or the output of a build that has failed.
type Built = std::result::Result<Snapshot, String>;

/// A seed's Dockerfile and flags.
pub fn plan(seed: u64) -> String {
    Recipe::new(&mut Dice::new(seed), ([127, 0, 0, 1], 80).into()).to_string()
}

/// A host with both daemons, the same base images in each, and a web server.
pub struct Lab {
    dockerd: Dockerd,
    cluster: Cluster,
    buildx: PathBuf,
    server: SocketAddr,
}

impl Lab {
    pub fn new() -> Result<Self> {
        let cluster = Cluster::without_swarm(1)?;
        let host = cluster.manager();
        let dockerd = Dockerd::of_suite("trixie", host, &["--bridge=none", "--iptables=false"])?;
        let buildx =
            unpacked_from("trixie", &["docker-buildx"])?.join("usr/libexec/docker/cli-plugins/docker-buildx");
        let archive = host.dir().join("base.tar");
        base::write(&archive)?;
        for (name, changes) in base::IMAGES {
            let mut args = vec!["import"];
            args.extend(changes.iter().flat_map(|change| ["-c", change]));
            let path = archive.to_string_lossy();
            args.extend([&*path, name]);
            dockerd.docker(&args)?;
            host.rnctl(&args)?;
        }
        let www = host.dir().join("www");
        context::write_downloads(&www)?;
        let server = serve(host, move |request, _| {
            let target = request.line.split([' ', '?']).nth(1).unwrap_or_default();
            match fs::read(www.join(target.trim_start_matches('/'))) {
                Ok(content) if target.ends_with("dated") => {
                    answer("200 OK\r\nLast-Modified: Sun, 09 Sep 2001 01:46:40 GMT", content)
                }
                Ok(content) => answer("200 OK", content),
                Err(_) => answer("404 No", ""),
            }
        })?;
        Ok(Self { dockerd, cluster, buildx, server })
    }

    /// Builds a seed. Every third is then built again as it is, which must give the same id, and with some files changed,
    /// which the caches have to notice.
    ///
    /// # Errors
    /// The builders disagree; says how, and shows the Dockerfile.
    pub fn judge(&self, seed: u64) -> Result<Agreement> {
        let mut dice = Dice::new(seed);
        let dir = tempfile::Builder::new().prefix("seed").tempdir_in(self.host().dir())?;
        let context = dir.path().join("context");
        let recipe = Recipe::new(&mut dice, self.server);
        context::write(&context, &mut dice)?;
        fs::write(context.join("Dockerfile"), &recipe.dockerfile)?;
        fs::write(dir.path().join(dockerfile::SECRET_FILE), "hush")?;
        // Docker's client does not send the directories above an exception, so no daemon can know their modes.
        let has_exception =
            fs::read_to_string(context.join(".dockerignore")).is_ok_and(|text| text.contains('!'));
        let uses_rnctl = recipe.has_secret() || dice.one_in(2) || has_exception;
        let compare = || self.compare(dir.path(), &recipe, uses_rnctl);
        let mut verdict = compare();
        if matches!(verdict, Ok(Agreement::SameImage)) && dice.one_in(3) {
            verdict = self.is_cached(dir.path(), &recipe).and_then(|()| {
                context::change(&context, &mut dice)?;
                compare().context("after a change of the context")
            });
        }
        verdict.map_err(|error| anyhow::anyhow!("{error:#}\n{recipe}"))
    }

    fn host(&self) -> &Host {
        self.cluster.manager()
    }

    fn is_cached(&self, dir: &Path, recipe: &Recipe) -> Result<()> {
        let id = || {
            let mut build = self.host().rnctl_command(&["build", "-q"])?;
            anyhow::Ok(run(build.args(&recipe.flags).arg("context").current_dir(dir))?.stdout)
        };
        ensure!(id()? == id()?, "the same build gives another image");
        Ok(())
    }

    fn compare(&self, dir: &Path, recipe: &Recipe, uses_rnctl: bool) -> Result<Agreement> {
        let name = dir.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        let mut args = vec!["build", "-t", &name];
        args.extend(recipe.flags.iter().map(String::as_str));
        args.push("context");
        let ours = if uses_rnctl { self.host().rnctl_command(&args)? } else { self.classic_at_rnd(&args) };
        let ours = built(ours, dir, &name, |args| self.host().rnctl_command(args))?;
        let dockerd = |args: &[&str]| Ok(self.dockerd.command(args));
        let mut buildx = self.dockerd.client(&self.buildx, &args);
        // With the same settings, BuildKit would take another seed's file of equal size and time for this one's.
        buildx.env("BUILDX_CONFIG", dir.join("buildx"));
        match (built(buildx, dir, &name, dockerd)?, ours) {
            (Ok(theirs), Ok(ours)) => same(&theirs, &ours, "BuildKit").map(|()| Agreement::SameImage),
            (Ok(_), Err(output)) => bail!("only rn refuses it: {output}"),
            (Err(reason), Err(_)) => Ok(Agreement::BothRefuse(reason)),
            (Err(output), Ok(ours)) => {
                let mut classic = self.dockerd.command(&args);
                classic.env("DOCKER_BUILDKIT", "0");
                let Ok(theirs) = built(classic, dir, &name, dockerd)? else {
                    bail!("only rn builds it: {output}");
                };
                same(&theirs, &ours, &format!("BuildKit says: {output}\nThe classic builder"))?;
                Ok(Agreement::SameAsClassic)
            }
        }
    }

    fn classic_at_rnd(&self, args: &[&str]) -> Command {
        let mut command = self.dockerd.command(args);
        command.env("DOCKER_BUILDKIT", "0").env("DOCKER_HOST", self.host().socket());
        command
    }
}

/// Runs a build of the image `name` in `dir`, and takes the image out of the daemon that `client` talks to.
fn built(
    mut build: Command,
    dir: &Path,
    name: &str,
    client: impl Fn(&[&str]) -> Result<Command>,
) -> Result<Built> {
    let output = build.current_dir(dir).output()?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Ok(Err(said.lines().rfind(|line| !line.is_empty()).unwrap_or_default().to_owned()));
    }
    let saved = run(&mut client(&["save", name])?)?;
    Ok(Ok(Snapshot::of_archive(&saved.stdout)?))
}

fn same(theirs: &Snapshot, ours: &Snapshot, builder: &str) -> Result<()> {
    let differences = theirs.differences(ours);
    ensure!(differences.is_empty(), "{builder} (-) and rn (+) differ:\n{}", differences.join("\n"));
    Ok(())
}
