//! `RUN`.

use crate::{
    CommandLine, Expander, Mount, Result, flags::Flags, heredoc::Heredoc, mount::MountOptions, refuse,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    pub script: Script,
    /// `None` for that of the build.
    pub network: Option<Network>,
    mounts: Vec<MountOptions>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Script {
    Command(CommandLine),
    /// A here-document that names its interpreter.
    File(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Network {
    None,
    Host,
}

impl Run {
    pub(crate) fn parse(flags: &mut Flags, text: &str, heredocs: &[Heredoc]) -> Result<Self> {
        let network = match flags.text("network")?.as_deref() {
            None | Some("default") => None,
            Some("none") => Some(Network::None),
            Some("host") => Some(Network::Host),
            Some(other) => refuse!("invalid network mode {other:?}: write default, none or host"),
        };
        if flags.text("security")?.is_some_and(|mode| mode != "sandbox") {
            refuse!("RUN --security requires BuildKit: build with docker buildx");
        }
        if !flags.texts("device")?.is_empty() {
            refuse!("RUN --device requires BuildKit: build with docker buildx");
        }
        let mounts =
            flags.texts("mount")?.iter().map(|text| MountOptions::parse(text)).collect::<Result<_>>()?;
        let script = match heredocs {
            [] => Script::Command(CommandLine::parse(text)?),
            [only] if only.marker == text && only.content().starts_with("#!") => Script::File(only.content()),
            [only] if only.marker == text => Script::Command(CommandLine::Shell(only.content())),
            // The shell reads them itself.
            all => Script::Command(CommandLine::Shell(Heredoc::appended(text, all))),
        };
        Ok(Self { script, network, mounts })
    }

    /// # Errors
    /// An option has a wrong value, or does not fit the mount's type.
    pub fn mounts(&self, expander: &Expander<'_>) -> Result<Vec<Mount>> {
        self.mounts.iter().map(|options| options.mount(expander)).collect()
    }

    pub(crate) fn sources(&self) -> Vec<&str> {
        self.mounts.iter().filter_map(MountOptions::from).collect()
    }
}
