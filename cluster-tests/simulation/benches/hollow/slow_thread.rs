//! A thread that gets the same share of the processors as every other one of its kind, as if it had a slow machine of its own.

use std::{io, thread};

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

/// Its tasks end when it is dropped.
pub struct SlowThread {
    pub runtime: Handle,
    _stop: oneshot::Sender<()>,
    thread: thread::JoinHandle<()>,
}

impl SlowThread {
    pub fn start() -> io::Result<Self> {
        let own = Builder::new_current_thread().enable_all().build()?;
        let runtime = own.handle().clone();
        let (stop, stopped) = oneshot::channel();
        let thread = thread::spawn(move || {
            // Otherwise a thousand busy threads would leave nothing to the managers.
            // SAFETY: The call takes no pointer. On Linux it affects only this thread.
            unsafe { libc::nice(19) };
            let _ = own.block_on(stopped);
        });
        Ok(Self { runtime, _stop: stop, thread })
    }

    pub fn stop(self) -> thread::JoinHandle<()> {
        self.thread
    }
}
