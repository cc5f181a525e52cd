//! `pull` and `push`.

use std::sync::Once;

use clap::Args;
use docker_api::image::auth::{self, AuthConfig};
use serde_json::Value;

use super::progress::{self, Display};
use crate::{
    api::{Client, JsonLines},
    credentials::{self, HEADER as AUTH},
    exit::Failure,
    output::{self, error_line},
    parse::image::{DEFAULT_REGISTRY, registry},
    view::image::split,
};

/// Docker's flag for pulling images without verifying their signatures, which rn never does.
#[derive(Debug, Args)]
pub struct ContentTrustFlags {
    /// For compatibility with Docker; as there since version 29, signatures are never verified
    #[arg(long = "disable-content-trust", value_name = "BOOL", num_args = 0..=1, default_missing_value = "true",
          require_equals = true, hide = true, value_parser = unverified)]
    _unverified: Option<bool>,
}

fn unverified(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Ok(true),
        "0" | "f" | "false" => {
            static WARNED: Once = Once::new();
            // The command line may be parsed twice.
            WARNED.call_once(|| {
                error_line("WARNING: signatures are not verified; to pin an image, name it by its digest (NAME@sha256:…)");
            });
            Ok(false)
        }
        _ => Err("write true or false".into()),
    }
}

/// Flags of `pull`.
#[derive(Debug, Args)]
pub struct PullArgs {
    /// The image, including its registry
    #[arg(value_name = "NAME[:TAG|@DIGEST]")]
    image: String,
    /// Pull all images of the repository, one for each tag
    #[arg(short, long)]
    all_tags: bool,
    /// Print only the name
    #[arg(short, long)]
    quiet: bool,
    /// Platform of the image: os/arch[/variant] [default: this machine's]
    #[arg(long, default_value = "", hide_default_value = true)]
    platform: String,
    #[command(flatten)]
    _trust: ContentTrustFlags,
}

/// Flags of `push`.
#[derive(Debug, Args)]
pub struct PushArgs {
    /// The image, including its registry
    #[arg(value_name = "NAME[:TAG]")]
    image: String,
    /// Push all tags
    #[arg(short, long)]
    all_tags: bool,
    /// Print only the name
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    _trust: ContentTrustFlags,
}

/// The header's value for an image. Older versions of dockerd require one for a push, even if it is empty.
fn auth(image: &str) -> Result<String, Failure> {
    Ok(credentials::for_image(image)?.unwrap_or_else(|| auth::encode(&AuthConfig::default())))
}

/// Whether a name has a tag or a digest.
fn has_tag(image: &str) -> bool {
    image.contains('@') || image.rsplit('/').next().is_some_and(|last| last.contains(':'))
}

/// Refuses a tag together with `--all-tags`.
fn check_tag(image: &str, all_tags: bool) -> Result<(), Failure> {
    match all_tags && has_tag(image) {
        true => Err(Failure::local("tag can't be used with --all-tags/-a")),
        false => Ok(()),
    }
}

/// Starts a pull and returns its progress.
async fn pulling(
    rn: &Client,
    image: &str,
    platform: &str,
    all_tags: bool,
) -> Result<JsonLines<Value>, Failure> {
    let request = rn.post(&["images", "create"]).header(AUTH, &auth(image)?);
    // A digest takes the place of the tag. Without either, all tags are pulled.
    let (name, tag) = image.split_once('@').unwrap_or_else(|| split(image));
    let request = request.query("fromImage", name).query_opt("tag", (!all_tags).then_some(tag));
    request.text("platform", platform).lines().await
}

/// Runs `pull` and shows the progress, as Docker does.
pub async fn pull(rn: &Client, args: PullArgs) -> Result<(), Failure> {
    check_tag(&args.image, args.all_tags)?;
    if !args.all_tags && !has_tag(&args.image) && !args.quiet {
        output::line("Using default tag: latest");
    }
    let mut lines = pulling(rn, &args.image, &args.platform, args.all_tags).await?;
    let mut display = Display::default();
    while let Some(line) = lines.next().await? {
        progress::check(&line)?;
        if !args.quiet {
            display.line(&line);
        }
    }
    output::line(&whole_name(&args.image, args.all_tags));
    Ok(())
}

/// The full name with registry and, unless it stands for all tags, with the tag.
fn whole_name(image: &str, all_tags: bool) -> String {
    let tagged = if all_tags || has_tag(image) { image.to_owned() } else { format!("{image}:latest") };
    match registry(image) {
        DEFAULT_REGISTRY if image.starts_with("docker.io/") => tagged,
        DEFAULT_REGISTRY if image.contains('/') => format!("docker.io/{tagged}"),
        DEFAULT_REGISTRY => format!("docker.io/library/{tagged}"),
        _ => tagged,
    }
}

/// Pulls an image for another command. Messages go to standard error, since standard output belongs to that command.
pub async fn pull_quietly(rn: &Client, image: &str, platform: &str, quiet: bool) -> Result<(), Failure> {
    let mut lines = pulling(rn, image, platform, false).await?;
    let mut last = String::new();
    while let Some(line) = lines.next().await? {
        progress::check(&line)?;
        line["status"].as_str().unwrap_or_default().clone_into(&mut last);
    }
    if !quiet && last.starts_with("Status: ") {
        error_line(&last);
    }
    Ok(())
}

/// Runs `push`.
pub async fn push(rn: &Client, args: PushArgs) -> Result<(), Failure> {
    check_tag(&args.image, args.all_tags)?;
    let (name, tag) = split(&args.image);
    if !args.all_tags && !has_tag(&args.image) && !args.quiet {
        output::line("Using default tag: latest");
    }
    let request = rn.post(&["images", name, "push"]).header(AUTH, &auth(&args.image)?);
    let tag = (!args.all_tags).then_some(tag);
    let mut lines = request.query_opt("tag", tag).lines::<Value>().await?;
    let mut display = Display::default();
    while let Some(line) = lines.next().await? {
        progress::check(&line)?;
        if !args.quiet {
            display.line(&line);
        }
    }
    if args.quiet {
        output::line(&whole_name(&args.image, args.all_tags));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_in_full() {
        for (name, want) in [
            ("web", "docker.io/library/web:latest"),
            ("me/web:1", "docker.io/me/web:1"),
            ("reg:5000/web", "reg:5000/web:latest"),
            ("reg.example/a@sha256:00", "reg.example/a@sha256:00"),
        ] {
            assert_eq!(whole_name(name, false), want);
        }
        assert_eq!(whole_name("web", true), "docker.io/library/web");
    }
}
