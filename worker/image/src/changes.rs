//! Applies Dockerfile instructions to an image's configuration: for a build, and for `--change` of `import` and `commit`. Pure.

use dockerfile::{Command, Expander, Healthcheck, Instruction, Setting, Variables};

use crate::{
    ImageConfig, ImageDocument, ImageError, ImageHealthcheck, Result, config::Empty, tree::TreePath,
};

/// Applies the settings of one stage, or the changes of one command.
#[derive(Debug, Default)]
pub struct ConfigEditor {
    /// The command is not the base image's, so a new entry point keeps it.
    has_command: bool,
}

impl ConfigEditor {
    /// The setting has been expanded.
    pub fn apply(&mut self, document: &mut ImageDocument, setting: Setting) {
        let config = &mut document.config;
        match setting {
            Setting::Cmd(line) => {
                config.cmd = line.words(&config.shell);
                self.has_command = true;
            }
            Setting::Entrypoint(line) => {
                config.entrypoint = line.words(&config.shell);
                if !self.has_command {
                    config.cmd.clear();
                }
            }
            Setting::Env(pairs) => pairs.iter().for_each(|(name, value)| config.set_variable(name, value)),
            Setting::Expose(ports) => {
                config.exposed_ports.extend(ports.into_iter().map(|port| (port, Empty {})))
            }
            Setting::Healthcheck(Healthcheck {
                test,
                interval,
                timeout,
                start_period,
                start_interval,
                retries,
            }) => {
                let test = Some(test);
                config.healthcheck =
                    Some(ImageHealthcheck { test, interval, timeout, start_period, start_interval, retries });
            }
            Setting::Label(pairs) => config.labels.extend(pairs),
            Setting::Maintainer(author) => document.author = author,
            Setting::OnBuild(trigger) => config.on_build.push(trigger),
            Setting::Shell(words) => config.shell = words,
            Setting::StopSignal(name) => config.stop_signal = name,
            Setting::User(name) => config.user = name,
            Setting::Volume(paths) => config.volumes.extend(paths.into_iter().map(|path| (path, Empty {}))),
            Setting::Workdir(path) => {
                config.working_dir = TreePath::of(&config.absolute(&path)).path.display().to_string()
            }
        }
    }
}

impl ImageDocument {
    /// Applies the instructions of `--change`. Clients may put several into one, a line each.
    pub fn apply_changes(&mut self, changes: &[String]) -> Result<()> {
        let mut editor = ConfigEditor::default();
        for change in changes {
            let invalid = |why: &dyn ToString| {
                ImageError::Invalid(format!("invalid change {change:?}: {}", why.to_string()))
            };
            for instruction in Instruction::parse_all(change).map_err(|error| invalid(&error))? {
                let Command::Set(setting) = instruction.command else {
                    return Err(invalid(&"only instructions that change the configuration can be applied"));
                };
                let expanded = setting.expanded(&Expander::new('\\', &self.config.variables()));
                editor.apply(self, expanded.map_err(|error| invalid(&error))?);
            }
        }
        Ok(())
    }
}

impl ImageConfig {
    pub fn variables(&self) -> Variables {
        let pairs = self.env.iter().map(|entry| entry.split_once('=').unwrap_or((entry, "")));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// Puts the working directory before a relative path.
    pub fn absolute(&self, path: &str) -> String {
        if path.starts_with('/') {
            return path.to_owned();
        }
        format!("{}/{path}", self.working_dir.trim_end_matches('/'))
    }

    fn set_variable(&mut self, name: &str, value: &str) {
        let entry = format!("{name}={value}");
        match self.env.iter_mut().find(|old| old.split('=').next() == Some(name)) {
            Some(old) => *old = entry,
            None => self.env.push(entry),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;

    #[test]
    fn instructions_set_the_configuration() {
        let changes = [
            "CMD [\"httpd\", \"-f\"]",
            "entrypoint exec \"$@\"",
            "ENV A=1 B=\"two words\" C=x\\ y",
            "ENV A=2",
            "ENV OLD some value",
            "EXPOSE 80 53/udp",
            "WORKDIR /srv",
            "WORKDIR data",
            "LABEL a.b=\"c\"",
            "USER app:app",
            "STOPSIGNAL SIGQUIT",
            "VOLUME [\"/data\"]",
            "HEALTHCHECK --interval=1m30s --timeout=500ms --retries=2 CMD wget -q localhost",
        ];
        let mut document = ImageDocument::scratch();
        document.apply_changes(&changes.map(str::to_owned)).unwrap();
        let config = document.config;
        assert_eq!(config.cmd, ["httpd", "-f"]);
        assert_eq!(config.entrypoint, ["/bin/sh", "-c", "exec \"$@\""]);
        assert_eq!(config.env, ["A=2", "B=two words", "C=x y", "OLD=some value"]);
        assert_eq!(config.exposed_ports.keys().collect::<Vec<_>>(), ["53/udp", "80/tcp"]);
        assert_eq!(config.working_dir, "/srv/data");
        assert_eq!((config.user.as_str(), config.stop_signal.as_str()), ("app:app", "SIGQUIT"));
        assert!(config.volumes.contains_key("/data"));
        let check = config.healthcheck.unwrap();
        assert_eq!(check.test.unwrap(), ["CMD-SHELL", "wget -q localhost"]);
        assert_eq!((check.interval, check.timeout, check.retries), (90_000_000_000, 500_000_000, 2));
    }

    #[test]
    fn wrong_instructions_say_why() {
        for change in [
            "CMD",
            "ENV",
            "EXPOSE http",
            "FROM scratch",
            "ENV A=\"open",
            "STOPSIGNAL SIGNOPE",
            "LABEL =x",
            "HEALTHCHECK --every=1s CMD true",
            "HEALTHCHECK CMD",
        ] {
            let error = ImageDocument::scratch().apply_changes(&[change.to_owned()]).unwrap_err();
            assert!(error.to_string().contains("invalid change"), "{error}");
        }
    }
}
