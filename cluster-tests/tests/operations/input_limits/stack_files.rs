//! Stack files, read by an `rnctl` whose memory and processor time are capped.

use std::{fs, process::Command};

use anyhow::{Result, ensure};
use cluster_tests::host::binary;

/// Returns the output or the error message. `deploy` has no daemon, so it ends when it has read everything.
fn stack(command: &str, file: &str) -> Result<Result<String, String>> {
    let dir = tempfile::tempdir()?;
    fs::write(dir.path().join("stack.yml"), file)?;
    fs::write(dir.path().join("long.env"), format!("A={}\n", "x".repeat(900_000)))?;
    let output = Command::new("prlimit")
        .args([format!("--data={}", 512 << 20).as_str(), "--cpu=60", "--core=0"])
        .arg(binary("rnctl")?)
        .args(["-H", &format!("unix://{}/none.sock", dir.path().display()), "stack"])
        .args(command.split(' '))
        .args(["-c", "stack.yml"])
        .env("LONG", "x".repeat(100_000))
        .current_dir(dir.path())
        .output()?;
    let [out, error] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    ensure!(output.status.code().is_some(), "rnctl ended with {}: {error}", output.status);
    Ok(if output.status.success() { Ok(out) } else { Err(error) })
}

fn refused(file: &str, words: &str) -> Result<()> {
    let error = stack("deploy s", file)?.err().unwrap_or_default();
    ensure!(error.contains(words), "should say {words:?}: {error}");
    Ok(())
}

fn each(n: usize, line: impl Fn(usize) -> String) -> String {
    (0..n).map(line).collect()
}

/// `n` services with these fields.
fn services(n: usize, fields: &str) -> String {
    format!("services:\n{}", each(n, |k| format!("  s{k}: {{image: x, {fields}}}\n")))
}

#[test]
fn aliases_that_multiply_a_long_text_are_refused() -> Result<()> {
    let file = format!(
        "x-a: &a {}\nx-b: &b [{}]\nx-c: [{}]\n",
        "x".repeat(25_000),
        "*a,".repeat(300),
        "*b,".repeat(300)
    );
    refused(&file, "line 3: excessive aliasing makes the stack larger than 32 MiB of text")
}

#[test]
fn aliases_that_nest_deeply_are_refused() -> Result<()> {
    let level = |k| format!("x-{0}: &a{0} {1}*a{k}{2}\n", k + 1, "[".repeat(60), "]".repeat(60));
    refused(&format!("x-0: &a0 x\n{}", each(75, level)), "line 3: exceeded max depth of 64")
}

#[test]
fn anchors_within_anchors_cost_nothing() -> Result<()> {
    let text = format!("x-a: &a {}\nservices: {{s: {{image: x}}}}\n", "x".repeat(20_000));
    let nested =
        format!("x-b: {}{}{}\n", each(60, |k| format!("&n{k} [")), "*a,".repeat(1000), "]".repeat(60));
    let printed = stack("config", &(text + &nested))?.map_err(anyhow::Error::msg)?;
    ensure!(printed.matches(&"x".repeat(100)).count() == 1001 * 200);
    Ok(())
}

#[test]
fn merges_within_merges_are_refused() -> Result<()> {
    let keys = each(20_000, |k| format!("k{k}: 1, "));
    refused(
        &format!("x-a: {}{{{keys}}}{}\n", "{<<: ".repeat(60), "}".repeat(60)),
        "this merge makes the stack larger",
    )
}

#[test]
fn variables_that_multiply_a_long_text_are_refused() -> Result<()> {
    refused(
        &services(1, &format!("hostname: {}", "$LONG".repeat(6000))),
        "services.s0.hostname with its variables makes",
    )?;
    refused(&services(6000, "environment: [LONG]"), ".environment makes the stack larger than 32 MiB")?;
    refused(&services(1000, "env_file: long.env"), ".env_file makes the stack larger than 32 MiB")
}

#[test]
fn short_forms_that_expand_too_far_are_refused() -> Result<()> {
    refused(&services(1000, "ports: [1-65535]"), ".ports makes the stack larger than 1000000 values")?;
    let words = format!("x-a: &a {}\n", "a ".repeat(10_000));
    refused(&(words + &services(1500, "command: *a")), ".command makes the stack larger than 1000000 values")
}

#[test]
fn references_that_multiply_a_volume_are_refused() -> Result<()> {
    let volume = format!("volumes: {{data: {{labels: {{a: {}}}}}}}\n", "x".repeat(200_000));
    let mounts = format!("volumes: [{}]", each(5000, |k| format!("'data:/{k}',")));
    refused(&(volume + &services(1, &mounts)), "service s0: what it refers to makes the stack larger")
}

#[test]
fn services_that_extend_too_much_are_refused() -> Result<()> {
    let base = format!("  base: {{image: x, hostname: {}}}\n", "x".repeat(100_000));
    refused(&(services(1000, "extends: base") + &base), ".extends makes the stack larger than 32 MiB")?;
    let chain = each(1000, |k| format!("  s{k}: {{extends: s{}}}\n", k + 1));
    refused(&format!("services:\n{chain}"), "s0.extends leads through more than 32 services")?;
    refused("include: [stack.yml]", "stack.yml: a file cannot include itself")
}

#[test]
fn endless_and_repeated_files_are_refused() -> Result<()> {
    refused(&services(1, "env_file: /dev/zero"), "/dev/zero: the file is larger than 8 MiB")?;
    refused("configs: {c: {file: /dev/zero}}", "/dev/zero: the file is larger than 8 MiB")?;
    let configs = format!("configs:\n{}", each(1000, |k| format!("  c{k}: {{file: long.env}}\n")));
    refused(&configs, "secrets and configs larger than 256 MiB")
}

#[test]
fn five_hundred_services_share_two_hundred_variables() -> Result<()> {
    let shared = format!("x-env: &env\n{}", each(200, |k| format!("  VARIABLE_{k}: {}\n", "v".repeat(60))));
    for environment in ["environment: *env", "environment: {<<: *env, OWN: 1}"] {
        let printed =
            stack("config", &(shared.clone() + &services(500, environment)))?.map_err(anyhow::Error::msg)?;
        ensure!(printed.matches("VARIABLE_199: ").count() == 501, "{environment}");
    }
    Ok(())
}

#[test]
fn a_long_list_is_checked_for_duplicates_in_linear_time() -> Result<()> {
    let list = format!("cap_add: [{}c0]", each(200_000, |k| format!("c{k},")));
    let shown = stack("config", &services(1, &list))?.map_err(anyhow::Error::msg)?;
    ensure!(shown.matches("- c0\n").count() == 1);
    Ok(())
}
