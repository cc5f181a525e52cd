//! The machines of Docker's swarm, each with a client for both of its daemons. All requests go through this manager's rnd.

use docker_api::{node::DockerNode, system::SystemInfo, takeover};
use futures::{StreamExt, TryStreamExt, stream};
use proto::model::Side;

use super::{about, record::MachineId, retry};
use crate::{api::Client, exit::Failure};

const DOCKER: &str = "/rn/takeover/docker";
/// Machines that are asked at the same time. sshd refuses more than ten logins at once.
const CONCURRENCY: usize = 8;

pub struct Machine {
    pub id: MachineId,
    pub name: String,
    pub facts: takeover::Machine,
    /// None until it has joined.
    pub rn_id: Option<String>,
    pub rn: Client,
}

impl Machine {
    async fn read(rn: Client, rn_id: Option<String>) -> Result<Self, Failure> {
        let facts: takeover::Machine = rn.get(&["rn", "takeover", "machine"]).json().await?;
        Ok(Self {
            id: MachineId(facts.docker.swarm.node_id.clone()),
            name: facts.docker.name.clone(),
            facts,
            rn_id,
            rn,
        })
    }

    pub fn client(&self, side: Side) -> Client {
        client(&self.rn, side)
    }

    pub fn node_id(&self, side: Side) -> &str {
        match side {
            Side::Docker => &self.id.0,
            Side::Rn => self.rn_id.as_deref().unwrap_or_default(),
        }
    }
}

fn client(rn: &Client, side: Side) -> Client {
    if side == Side::Rn { rn.clone() } else { rn.through(DOCKER) }
}

pub struct Machines {
    /// Those that Docker does not know to be down. The first is the one at which the command is run.
    pub all: Vec<Machine>,
    /// The rnd of that one.
    pub rn: Client,
    /// Why the rnd on one of Docker's nodes that is up cannot be reached.
    pub unreachable: Vec<Failure>,
}

impl Machines {
    /// # Errors
    /// This is not one of Docker's managers.
    pub async fn discover(rn: &Client) -> Result<Self, Failure> {
        let own = Machine::read(rn.clone(), own_id(rn).await?).await?;
        let swarm = &own.facts.docker.swarm;
        if !swarm.control_available {
            let (message, help) = match swarm.local_node_state.as_str() {
                "locked" => ("Docker's swarm is locked", "unlock it first: docker swarm unlock"),
                _ => (
                    "this machine is not a manager of a Docker swarm",
                    "run the command on one; `docker node ls` lists them",
                ),
            };
            return Err(Failure::local(message).with_help(help));
        }
        let theirs: Vec<DockerNode> =
            own.client(Side::Docker).get(&["nodes"]).json().await.map_err(about("Docker"))?;
        let mut machines = Self::of(own);
        let up: Vec<&DockerNode> = theirs.iter().filter(|node| node.status.state != "down").collect();
        // For a moment, one that is joining or has just left can be reached in neither way.
        let reached = retry(async || machines.reach(&up).await).await;
        match reached {
            Err(Failure::Several(failures)) => machines.unreachable = failures,
            reached => reached?,
        }
        Ok(machines)
    }

    fn of(own: Machine) -> Self {
        Self { rn: own.rn.clone(), all: vec![own], unreachable: Vec::new() }
    }

    /// Only those that are nodes of rn's swarm, whatever has become of Docker's.
    pub async fn joined(rn: &Client) -> Result<Self, Failure> {
        let mut machines = Self::of(Machine::read(rn.clone(), own_id(rn).await?).await?);
        machines.add_joined().await?;
        Ok(machines)
    }

    async fn add_joined(&mut self) -> Result<(), Failure> {
        if self.all.iter().all(|machine| machine.rn_id.is_none()) {
            return Ok(());
        }
        let mut ours: Vec<DockerNode> = self.rn.get(&["nodes"]).json().await?;
        ours.retain(|node| node.status.state != "down" && self.by_node(Side::Rn, &node.id).is_none());
        let asked = stream::iter(ours).map(|node| Machine::read(self.rn.on_node(&node.id), Some(node.id)));
        // The others have no dockerd, or are missed by the caller.
        let answers: Vec<_> = asked.buffered(CONCURRENCY).collect().await;
        self.all.extend(answers.into_iter().flatten().filter(|machine| !machine.id.0.is_empty()));
        Ok(())
    }

    async fn reach(&mut self, theirs: &[&DockerNode]) -> Result<(), Failure> {
        self.add_joined().await?;
        self.all.retain(|machine| theirs.iter().any(|node| node.id == machine.id.0));
        let missing = theirs.iter().filter(|node| self.by_node(Side::Docker, &node.id).is_none());
        let asked = missing
            .map(|node| Machine::read(self.rn.through(&format!("/rn/takeover/nodes/{}", node.id)), None));
        let answers: Vec<_> = stream::iter(asked).buffered(CONCURRENCY).collect().await;
        let mut failures = Vec::new();
        for answer in answers {
            match answer {
                Ok(machine) => self.all.push(machine),
                Err(failure) => failures.push(failure),
            }
        }
        if failures.is_empty() { Ok(()) } else { Err(Failure::Several(failures)) }
    }

    /// A client of one of the two swarms.
    pub fn manager(&self, side: Side) -> Client {
        client(&self.rn, side)
    }

    pub fn by_node(&self, side: Side, id: &str) -> Option<&Machine> {
        self.all.iter().find(|machine| !id.is_empty() && machine.node_id(side) == id)
    }

    /// # Errors
    /// It is down.
    pub fn get(&self, id: &MachineId) -> Result<&Machine, Failure> {
        let down = || {
            Failure::local(format!("Docker's node {} is down", id.0))
                .with_help("start it, and run this again")
        };
        self.by_node(Side::Docker, &id.0).ok_or_else(down)
    }

    /// Does the same on each machine.
    pub async fn each<T>(
        &self,
        work: impl AsyncFn(&Machine) -> Result<T, Failure>,
    ) -> Result<Vec<T>, Failure> {
        let named = async |machine: &Machine| work(machine).await.map_err(about(&machine.name));
        stream::iter(&self.all).map(&named).buffered(CONCURRENCY).try_collect().await
    }
}

/// This node's id in rn's swarm, if it is in one.
async fn own_id(rn: &Client) -> Result<Option<String>, Failure> {
    let swarm = retry(async || {
        let swarm = rn.get(&["info"]).json::<SystemInfo>().await?.swarm;
        if swarm.control_available || swarm.local_node_state == "inactive" {
            return Ok(swarm);
        }
        let message =
            format!("rnd is not a manager of the swarm that it is in, which is {}", swarm.local_node_state);
        Err(Failure::local(message).with_help("unlock or promote it, or let it leave: rnctl swarm leave"))
    });
    Ok(Some(swarm.await?.node_id).filter(|id| !id.is_empty()))
}
