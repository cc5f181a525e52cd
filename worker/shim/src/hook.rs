//! Tells which hook has failed, and what it has printed. libcontainer reports only the exit code.

use std::{
    ffi::{OsStr, OsString},
    fs,
    io::{Read, Write},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};
use oci_spec::runtime::{Hook, Spec};

/// The command line and the output of the last hook, in the run directory.
const OUTPUT_FILE: &str = "hook.log";
const MAX_OUTPUT_BYTES: u64 = 2 << 10;

/// Has the hooks that see the machine's files started by [`exec`].
pub fn capture_output(spec: &mut Spec, run_dir: &Path) {
    let Some(hooks) = spec.hooks_mut() else { return };
    let wrap = |hook: &mut Hook| {
        let [output, program] =
            [&run_dir.join(OUTPUT_FILE), hook.path()].map(|path| path.display().to_string());
        let own =
            hook.args().clone().filter(|args| !args.is_empty()).unwrap_or_else(|| vec![program.clone()]);
        let args = ["rn-shim".to_owned(), "hook".to_owned(), output, program].into_iter().chain(own);
        hook.set_path(PathBuf::from("/proc/self/exe")).set_args(Some(args.collect()));
    };
    hooks.create_runtime_mut().iter_mut().flatten().for_each(wrap);
    hooks.create_container_mut().iter_mut().flatten().for_each(wrap);
}

/// Becomes the hook, which prints into `output`. Returns only on an error.
pub fn exec(output: &Path, program: &OsStr, name: &OsStr, args: &[OsString]) -> Result<()> {
    let mut file = fs::File::create(output).with_context(|| format!("create {}", output.display()))?;
    let arguments: String = args.iter().map(|arg| format!(" {}", arg.display())).collect();
    writeln!(file, "{}{arguments}:", program.display())?;
    let error = Command::new(program)
        .arg0(name)
        .args(args)
        .stdout(file.try_clone()?)
        .stderr(file.try_clone()?)
        .exec();
    writeln!(file, "{error}")?;
    Err(error.into())
}

/// The hook that has run last, with its words.
pub fn last(run_dir: &Path) -> Option<String> {
    let mut bytes = Vec::new();
    fs::File::open(run_dir.join(OUTPUT_FILE)).ok()?.take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).trim_end_matches(['\n', ':']).to_owned())
}
