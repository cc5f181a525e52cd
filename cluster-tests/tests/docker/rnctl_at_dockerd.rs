//! `rnctl` connected to Docker's own daemon. Its commands work, and its output is identical to that of `docker`.

use std::{fs, process::Output};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    bench::dockerd::Dockerd,
    docker::CLIENT,
    image::{self, IMAGE},
};

/// A `dockerd` that both clients use.
struct Both {
    dockerd: Dockerd,
    /// All differences between the clients, reported at the end.
    found: Vec<String>,
}

fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

impl Both {
    fn start() -> Result<Self> {
        Ok(Self { dockerd: Dockerd::start()?, found: Vec::new() })
    }

    /// Runs `rnctl`, which must succeed, and returns its standard output without the last newline.
    fn rnctl(&self, args: &[&str]) -> Result<String> {
        let output = self.dockerd.rnctl_command(args)?.output()?;
        ensure!(output.status.success(), "rnctl {}: {}", args.join(" "), text(&output));
        Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
    }

    /// Compares the output and the exit code of both clients. If an age has changed in between, both are asked again.
    fn same(&mut self, args: &[&str]) -> Result<()> {
        // Ignore spaces at the end of lines.
        let shown = |output: &Output| {
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            let mut lines: Vec<&str> = text.lines().map(str::trim_end).collect();
            // dockerd lists these changes in random order.
            if args.first() == Some(&"diff") {
                lines.sort_unstable();
            }
            (output.status.code(), lines.join("\n"))
        };
        let (mut ours, mut asked) = (self.dockerd.rnctl_command(args)?.output()?, 0);
        loop {
            let theirs = self.dockerd.command(args).output()?;
            if shown(&ours) == shown(&theirs) {
                return Ok(());
            }
            let before = std::mem::replace(&mut ours, self.dockerd.rnctl_command(args)?.output()?);
            // If `rnctl`'s own output has changed meanwhile, the comparison says nothing.
            asked += usize::from(shown(&ours) == shown(&before));
            if asked == 3 {
                self.found.push(format!(
                    "$ {}\nrnctl, {}:\n{}\ndocker, {}:\n{}",
                    args.join(" "),
                    ours.status,
                    text(&ours),
                    theirs.status,
                    text(&theirs)
                ));
                return Ok(());
            }
        }
    }

    fn end(self) -> Result<()> {
        ensure!(self.found.is_empty(), "the clients differ:\n{}", self.found.join("\n"));
        Ok(())
    }
}

#[test]
fn volumes_and_networks() -> Result<()> {
    if skip::unless(&[CLIENT]) {
        return Ok(());
    }
    let mut both = Both::start()?;
    ensure!(both.rnctl(&["volume", "create", "--label", "colour=blue", "data"])? == "data");
    both.rnctl(&["volume", "create", "other"])?;
    for args in [
        &["volume", "ls"][..],
        &["volume", "ls", "-q"],
        &["volume", "ls", "--filter", "label=colour=blue"],
        &["volume", "ls", "--format", "{{.Name}} {{.Driver}} {{.Labels}}"],
        &["volume", "inspect", "data", "other"],
        &["volume", "inspect", "nosuch"],
        &["volume", "rm", "nosuch"],
        &["plugin", "ls"],
        &["plugin", "inspect", "nosuch"],
    ] {
        both.same(args)?;
    }
    ensure!(both.rnctl(&["volume", "rm", "data"])? == "data");
    both.rnctl(&["volume", "prune", "-a", "-f"])?;
    ensure!(both.dockerd.docker(&["volume", "ls", "-q"])?.is_empty(), "volumes are left");

    both.rnctl(&["network", "create", "--subnet", "10.99.1.0/24", "--label", "colour=blue", "app"])?;
    both.rnctl(&["network", "create", "-d", "bridge", "--internal", "inner"])?;
    for args in [
        &["network", "ls"][..],
        &["network", "ls", "-q", "--no-trunc"],
        &["network", "ls", "--filter", "driver=bridge"],
        &[
            "network",
            "ls",
            "--filter",
            "label=colour",
            "--format",
            "{{.ID}} {{.Name}} {{.Scope}} {{.Internal}}",
        ],
        &["network", "inspect", "app", "inner"],
        &["network", "inspect", "-f", "{{range .IPAM.Config}}{{.Subnet}}{{end}}", "app"],
        &["network", "inspect", "nosuch"],
        &["network", "rm", "nosuch"],
    ] {
        both.same(args)?;
    }
    ensure!(both.rnctl(&["network", "rm", "app"])? == "app");
    both.rnctl(&["network", "prune", "-f"])?;
    let left = both.dockerd.docker(&["network", "ls", "--filter", "type=custom", "-q"])?;
    ensure!(left.is_empty(), "networks are left: {left}");
    both.end()
}

#[test]
fn images_and_containers() -> Result<()> {
    if skip::unless(&[CLIENT]) {
        return Ok(());
    }
    let mut both = Both::start()?;
    let dir = tempfile::tempdir()?;
    let path = |name: &str| dir.path().join(name).display().to_string();
    image::build(dir.path().join("root.tar").as_path(), false)?;
    both.rnctl(&["import", "-c", "CMD [\"sleep\", \"1000\"]", "-c", "EXPOSE 80", &path("root.tar"), IMAGE])?;
    for args in [
        &["images"][..],
        &["images", "-q", "--no-trunc"],
        &[
            "images",
            "--filter",
            "reference=testweb",
            "--format",
            "{{.Repository}}:{{.Tag}} {{.ID}} {{.Size}}",
        ],
        &["image", "inspect", IMAGE],
        &["image", "inspect", "nosuch"],
        &["history", "--no-trunc", IMAGE],
        &["rmi", "nosuch"],
    ] {
        both.same(args)?;
    }
    // Only now, because dockerd lists an image's names in random order.
    both.rnctl(&["tag", IMAGE, "registry.test/web:2"])?;
    both.rnctl(&["save", "-o", &path("saved.tar"), "registry.test/web:2"])?;
    both.rnctl(&["rmi", "registry.test/web:2"])?;
    ensure!(both.rnctl(&["load", "-i", &path("saved.tar")])?.contains("registry.test/web:2"), "it came back");

    let said =
        both.rnctl(&["run", "--rm", "--network", "none", "-e", "A=b", IMAGE, "sh", "-c", "echo $A; id -u"])?;
    ensure!(said == "b\n0", "{said}");
    let run = |name| {
        ["run", "-d", "--name", name, "--network", "none", "-v", "data:/data", "--label", "a=b", IMAGE]
    };
    let id = both.rnctl(&run("held"))?;
    both.rnctl(&["create", "--name", "made", "--network", "host", IMAGE, "true"])?;
    let output = both
        .dockerd
        .rnctl_command(&[
            "run",
            "--network",
            "none",
            "--name",
            "failed",
            IMAGE,
            "sh",
            "-c",
            "echo out; exit 7",
        ])?
        .output()?;
    ensure!(output.status.code() == Some(7) && output.stdout == b"out\n", "{}", text(&output));
    for args in [
        &["ps", "-q", "--no-trunc"][..],
        &[
            "ps",
            "-a",
            "--format",
            "{{.ID}} {{.Names}} {{.Image}} {{.Command}} {{.State}} {{.Mounts}} {{.Networks}} {{.Labels}}",
        ],
        &["ps", "--filter", "label=a=b", "--format", "table {{.Names}}\t{{.Ports}}"],
        &["inspect", "held", "made"],
        &["inspect", "-f", "{{.State.Status}} {{.HostConfig.NetworkMode}} {{json .Config.Cmd}}", "failed"],
        &["inspect", "nosuch"],
        &["logs", "failed"],
        &["port", "held"],
        &["top", "held", "-o", "pid,args"],
        &["exec", "held", "sh", "-c", "echo in; exit 3"],
        &["exec", "made", "true"],
        &["diff", "held"],
        &["wait", "failed"],
        &["start", "nosuch"],
        &["stop", "nosuch"],
        &["rm", "held"],
        &["cp", "held:/nosuch", "-"],
    ] {
        both.same(args)?;
    }
    fs::write(dir.path().join("note"), "from outside")?;
    both.rnctl(&["cp", &path("note"), "held:/tmp/note"])?;
    ensure!(both.rnctl(&["exec", "held", "cat", "/tmp/note"])? == "from outside");
    both.rnctl(&["cp", "held:/tmp/note", &path("back")])?;
    ensure!(fs::read_to_string(dir.path().join("back"))? == "from outside");
    both.same(&["diff", "held"])?;
    let state = |both: &Both| both.dockerd.docker(&["inspect", "-f", "{{.State.Status}} {{.Name}}", &id]);
    for (args, expected) in [
        (&["pause", "held"][..], "paused /held"),
        (&["unpause", "held"], "running /held"),
        (&["rename", "held", "kept"], "running /kept"),
        (&["restart", "-t", "0", "kept"], "running /kept"),
        (&["update", "--restart", "no", "kept"], "running /kept"),
        (&["stop", "-t", "0", "kept"], "exited /kept"),
        (&["start", "kept"], "running /kept"),
        (&["kill", "kept"], "exited /kept"),
    ] {
        both.rnctl(args)?;
        if args[0] == "kill" {
            both.rnctl(&["wait", "kept"])?;
        }
        let now = state(&both).with_context(|| args.join(" "))?;
        ensure!(now == expected, "after {}: {now}", args.join(" "));
    }
    both.rnctl(&["export", "-o", &path("exported.tar"), "kept"])?;
    ensure!(fs::metadata(dir.path().join("exported.tar"))?.len() > 1 << 20, "what was exported");
    both.rnctl(&["rm", "kept"])?;
    both.rnctl(&["container", "prune", "-f"])?;
    ensure!(both.dockerd.docker(&["ps", "-aq"])?.is_empty(), "containers are left");
    both.rnctl(&["image", "prune", "-a", "-f"])?;
    ensure!(both.dockerd.docker(&["images", "-q"])?.is_empty(), "images are left");
    both.end()
}
