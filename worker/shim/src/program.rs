//! The last step of starting a container: executes the user's program.

use std::{
    collections::HashMap,
    ffi::CString,
    fs,
    io::{self, Write},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    rc::Rc,
};

use executable::{Lookup, OwnFileSystem};
use libcontainer::{
    oci_spec::runtime::Spec,
    workload::{Executor, ExecutorError, ExecutorSetEnvsError, ExecutorValidationError},
};
use nix::{
    errno::Errno,
    sys::signal::{SigHandler, SigSet, SigmaskHow, Signal, signal, sigprocmask},
    unistd::execve,
};
use shim_wire::{
    ProgramError,
    ProgramFault::{CannotRun, NotFound},
    SUBREAPER_ANNOTATION,
};

use crate::{
    restrictions::Restrictions,
    subreaper::{self, Subject},
};

/// Executes the program for libcontainer. Its default implementation lets the program inherit our ignored signals, requires
/// more than execute permission, and changes the order of the environment.
#[derive(Clone)]
pub struct Program {
    /// The pipe on which the shim waits for the result of the creation.
    pub answer: Rc<fs::File>,
    /// Those that libcontainer was not told of.
    pub restrictions: Rc<Restrictions>,
}

impl Executor for Program {
    fn validate(&self, spec: &Spec) -> Result<(), ExecutorValidationError> {
        let (args, env) = process(spec);
        locate(args, env).map(drop).map_err(|mut error| {
            if let Some(explanation) = explain(spec) {
                error.message += &format!(" ({explanation})");
            }
            // Of an error in this process, libcontainer passes on only a text.
            let line = serde_json::to_string(&error).unwrap_or_default() + "\n";
            let _ = (&*self.answer).write_all(line.as_bytes());
            ExecutorValidationError::ArgValidationError(error.message)
        })
    }

    fn setup_envs(&self, _: HashMap<String, String>) -> Result<(), ExecutorSetEnvsError> {
        Ok(())
    }

    fn exec(&self, spec: &Spec) -> Result<(), ExecutorError> {
        let (args, env) = process(spec);
        if spec.annotations().as_ref().is_some_and(|all| all.contains_key(SUBREAPER_ANNOTATION)) {
            subreaper::interpose(&self.restrictions, Subject::Container);
        }
        let error = become_program(args, env, &self.restrictions);
        // Too late to report it to the daemon; the container's log is where users will look.
        eprintln!("{error}");
        // SAFETY: ends this process without running what belongs to its parent (buffers, destructors).
        unsafe { libc::_exit(error.fault as i32) }
    }
}

fn process(spec: &Spec) -> (&[String], &[String]) {
    let process = spec.process().as_ref();
    let args = process.and_then(|process| process.args().as_deref()).unwrap_or_default();
    let env = process.and_then(|process| process.env().as_deref()).unwrap_or_default();
    (args, env)
}

/// What the files say about a program that cannot be located. Nobody can look later, since such a container never exists.
fn explain(spec: &Spec) -> Option<String> {
    let (args, env) = process(spec);
    let name = args.first()?;
    let working_dir = spec.process().as_ref()?.cwd();
    let lookup = Lookup { files: &OwnFileSystem, working_dir, search_path: search_path(env) };
    if let Some(obstacle) = lookup.obstacles(name).first() {
        return Some(obstacle.to_string());
    }
    let path = Some(working_dir.join(name)).filter(|path| name.contains('/') && !path.exists())?;
    let mount = spec.mounts().iter().flatten().rfind(|mount| path.starts_with(mount.destination()))?;
    Some(format!(
        "the mount at {} lacks it, and hides what the image has there",
        mount.destination().display()
    ))
}

fn search_path(env: &[String]) -> &str {
    env.iter().find_map(|entry| entry.strip_prefix("PATH=")).unwrap_or_default()
}

/// Executes a program in place of this process; returns only on an error.
pub fn become_program(args: &[String], env: &[String], restrictions: &Restrictions) -> ProgramError {
    reset_signals();
    if let Err(error) = restrictions.apply() {
        return ProgramError { fault: CannotRun, message: format!("exec: {error:#}") };
    }
    let path = match locate(args, env) {
        Ok(path) => path,
        Err(error) => return error,
    };
    let strings =
        |list: &[String]| list.iter().map(|text| CString::new(text.as_str())).collect::<Result<Vec<_>, _>>();
    let (Ok(path), Ok(argv), Ok(envp)) =
        (CString::new(path.as_os_str().as_encoded_bytes()), strings(args), strings(env))
    else {
        return failed(args, &io::Error::from(Errno::EINVAL));
    };
    match execve(&path, &argv, &envp) {
        Ok(never) => match never {},
        Err(error) => failed(args, &error.into()),
    }
}

/// The program would inherit ignored signals and the signal mask.
fn reset_signals() {
    for number in 1..32 {
        if let Ok(number) = Signal::try_from(number)
            && !matches!(number, Signal::SIGKILL | Signal::SIGSTOP)
        {
            // SAFETY: SIG_DFL runs no code of ours.
            let _ = unsafe { signal(number, SigHandler::SigDfl) };
        }
    }
    let _ = sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::empty()), None);
}

/// Finds the program as `execvp` does.
fn locate(args: &[String], env: &[String]) -> Result<PathBuf, ProgramError> {
    let Some(name) = args.first().filter(|name| !name.is_empty()) else {
        return Err(ProgramError { fault: NotFound, message: "no command specified".to_owned() });
    };
    if name.contains('/') {
        return check(Path::new(name)).map_err(|error| failed(args, &error)).map(|()| PathBuf::from(name));
    }
    let mut forbidden = None;
    for dir in search_path(env).split(':') {
        let candidate = Path::new(if dir.is_empty() { "." } else { dir }).join(name);
        match check(&candidate) {
            Ok(()) => return Ok(candidate),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => forbidden = Some(error),
            Err(_) => {}
        }
    }
    Err(match forbidden {
        Some(error) => failed(args, &error),
        None => ProgramError {
            fault: NotFound,
            message: format!("exec: {name:?}: executable file not found in $PATH"),
        },
    })
}

fn check(path: &Path) -> io::Result<()> {
    let metadata = fs::metadata(path)?;
    if metadata.is_dir() {
        Err(io::Error::from(Errno::EISDIR))
    } else if metadata.permissions().mode() & 0o111 == 0 {
        Err(io::Error::from(Errno::EACCES))
    } else {
        Ok(())
    }
}

fn failed(args: &[String], error: &io::Error) -> ProgramError {
    let name = args.first().map(String::as_str).unwrap_or_default();
    let (fault, reason) = match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::ENOENT) => (NotFound, "no such file or directory".to_owned()),
        Some(Errno::EACCES) => (CannotRun, "permission denied".to_owned()),
        Some(Errno::EISDIR) => (CannotRun, "is a directory".to_owned()),
        Some(Errno::ENOEXEC) => (CannotRun, "exec format error".to_owned()),
        _ => (CannotRun, error.to_string()),
    };
    ProgramError { fault, message: format!("exec: {name:?}: {reason}") }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;

    fn list(items: &[&str]) -> Vec<String> {
        items.iter().map(|item| (*item).to_owned()).collect()
    }

    #[test]
    fn programs_are_found_as_a_shell_finds_them() {
        let env = list(&["A=b", "PATH=/nowhere:/bin:/usr/bin"]);
        assert!(locate(&list(&["sh"]), &env).unwrap().ends_with("sh"));
        let missing = locate(&list(&["no-such-program"]), &env).unwrap_err();
        assert_eq!(missing.fault, NotFound);
        assert_eq!(missing.to_string(), "exec: \"no-such-program\": executable file not found in $PATH");
        let plain = locate(&list(&["/etc/passwd"]), &env).unwrap_err();
        assert_eq!(
            (plain.fault, plain.to_string()),
            (CannotRun, "exec: \"/etc/passwd\": permission denied".to_owned())
        );
        assert_eq!(locate(&list(&["/etc"]), &env).unwrap_err().fault, CannotRun);
        assert_eq!(locate(&[], &env).unwrap_err().fault, NotFound);
    }
}
