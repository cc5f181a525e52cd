//! Chooses the task for each connection. It stays the same while it is ready, since programs open several that belong together.

use parking_lot::Mutex;
use proto::{error::Kind, model::Port};
use tokio::sync::Semaphore;

use crate::{
    api::{Request, Upgraded},
    cmd::target::{Place, Target},
    exit::Failure,
    output::error_line,
};

pub struct Route {
    target: Target,
    /// The container that has answered last.
    current: Mutex<Option<String>>,
    opening: Semaphore,
}

impl Route {
    pub fn new(target: Target) -> Self {
        let opening = Semaphore::new(target.parallel_requests());
        Self { target, current: Mutex::default(), opening }
    }

    /// Checks that a connection could be made, without making one. Returns the task's name.
    pub async fn check(&self, port: Port) -> Result<String, Failure> {
        let mut search = self.search().await?;
        loop {
            match request(&search.place, port).flag("check", true).done().await {
                Ok(()) => return Ok(self.settle(search.place)),
                Err(failure) => self.pass_over(&mut search, failure).await?,
            }
        }
    }

    pub async fn connect(&self, port: Port) -> Result<Upgraded, Failure> {
        // The semaphore is never closed.
        let _turn = self.opening.acquire().await;
        let mut search = self.search().await?;
        loop {
            match request(&search.place, port).upgrade().await {
                Ok(connection) => {
                    self.settle(search.place);
                    return Ok(connection);
                }
                Err(failure) => self.pass_over(&mut search, failure).await?,
            }
        }
    }

    async fn search(&self) -> Result<Search, Failure> {
        let mut places = self.target.ready().await?;
        let current = self.current.lock().clone();
        places.sort_by_key(|place| Some(&place.container) != current.as_ref());
        let mut others = places.into_iter();
        let place = others.next().ok_or_else(|| Failure::local("no task is ready"))?;
        Ok(Search { place, others })
    }

    /// Goes on to the next task, since the managers learn only later that a task or a node is gone.
    async fn pass_over(&self, search: &mut Search, failure: Failure) -> Result<(), Failure> {
        // If nothing listens in one task, the port is wrong for all.
        let is_of_task = matches!(&failure, Failure::Daemon(error) if error.kind != Kind::Precondition);
        match search.others.next() {
            Some(next) if is_of_task => search.place = next,
            _ => return Err(self.target.explain(&search.place, "forward", failure).await),
        }
        Ok(())
    }

    /// Keeps to this container from now on, and returns its name.
    fn settle(&self, place: Place) -> String {
        let before = self.current.lock().replace(place.container.clone());
        if before.is_some_and(|before| before != place.container) {
            error_line(&format!("New connections go to another task: {}", place.name));
        }
        place.name
    }
}

/// The task to try, and those after it.
struct Search {
    place: Place,
    others: std::vec::IntoIter<Place>,
}

fn request(place: &Place, port: Port) -> Request<'_> {
    place.daemon.post(&["rn", "containers", &place.container, "forward"]).query("port", port)
}
