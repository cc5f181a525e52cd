//! Moves a group from one swarm to the other, step by step. Both directions have the same steps, and a group can turn round after any
//! of them.

use std::{future::pending, time::Duration};

use proto::model::{HandoverStep, Side};
use tokio::sync::Mutex;

use super::{
    about, command, found,
    machines::Machines,
    poll,
    readiness::{self, MONITOR_PERIOD, Watch},
    record::{ContainerMove, Group, Journal, ServiceMove, Step},
    retry, swap, together,
};
use crate::{exit::Failure, output};

pub struct Mover<'a> {
    pub(super) machines: &'a Machines,
    pub(super) journal: &'a Journal,
    pub(super) ready_timeout: Duration,
    pub(super) drain_timeout: Duration,
    pub(super) placing: Mutex<()>,
}

pub fn of_service(service: &ServiceMove) -> impl FnOnce(Failure) -> Failure + use<> {
    about(format!("service {}", service.name))
}

pub fn of_container(container: &ContainerMove) -> impl FnOnce(Failure) -> Failure + use<> {
    about(format!("container {}", container.name))
}

impl<'a> Mover<'a> {
    pub fn new(
        machines: &'a Machines,
        journal: &'a Journal,
        ready_timeout: Duration,
        drain_timeout: Duration,
    ) -> Self {
        Self { machines, journal, ready_timeout, drain_timeout, placing: Mutex::default() }
    }

    /// Takes a recorded group to a side, from wherever it is. If it does not come up there, it goes to the other. Returns where it runs.
    ///
    /// # Errors
    /// It has arrived on neither. The error says what is down, and how to go on.
    pub async fn take_to(&self, to: Side, mut group: Group) -> Result<Side, Failure> {
        self.restore_availabilities().await?;
        let name = group.name.clone();
        let mut result = self.travel(to, &mut group, true).await;
        if let Err(failure) = &result
            && group.step <= Step::Drain
        {
            output::error_line(&format!("{name} goes back to {}, because of {failure}", to.other()));
            result = self.travel(to.other(), &mut group, false).await;
        }
        match result {
            Ok(()) => output::line(&format!("{name}: runs in {}.", group.to)),
            Err(failure) => return Err(self.stranded(&group, failure).await),
        }
        Ok(group.to)
    }

    /// `may_return`: a task that fails soon after its start is a reason to give up.
    async fn travel(&self, to: Side, group: &mut Group, may_return: bool) -> Result<(), Failure> {
        // Since an earlier command has prepared it, a prune may have removed what it needs.
        if group.to != to || group.step <= Step::Ready {
            (group.to, group.step) = (to, Step::Prepare);
            self.journal.save(group).await?;
        }
        while !group.is_done() {
            group.step = self.take_step(group, may_return).await?;
            if group.is_done() && to == Side::Docker {
                self.journal
                    .update(|record| record.groups.retain(|known| !known.is_moving_as(&group.name)))
                    .await?;
            } else {
                self.journal.save(group).await?;
            }
        }
        Ok(())
    }

    /// The error for a group that has arrived on neither side.
    async fn stranded(&self, group: &Group, cause: Failure) -> Failure {
        let mut down = Vec::new();
        for service in group.services.iter().filter(|service| service.running > 0) {
            let runs =
                async |side| self.running(side, &[service]).await.is_ok_and(|running| !running.is_empty());
            if !runs(Side::Docker).await && !runs(Side::Rn).await {
                down.push(format!("service {}", service.name));
            }
        }
        for container in &group.containers {
            let runs = async |side| {
                self.container_state(side, container).await.is_ok_and(|state| state["Status"] == "running")
            };
            if !runs(Side::Docker).await && !runs(Side::Rn).await {
                down.push(format!("container {}", container.name));
            }
        }
        let mut text = format!("{}, on its way to {}: {cause}\n", group.name, group.to);
        for member in down {
            text += &format!("{member} is down\n");
        }
        let (onward, back) = (command(group.to, group.handle()), command(group.to.other(), group.handle()));
        Failure::local(format!(
            "{text}remove the cause, and go on with: {onward}\nor take it to {}: {back}",
            group.to.other()
        ))
    }

    /// Returns the next one.
    async fn take_step(&self, group: &mut Group, may_return: bool) -> Result<Step, Failure> {
        let (from, to) = (group.to.other(), group.to);
        let name = group.name.clone();
        let say = |what: &str| output::line(&format!("{name}: {what}"));
        if group.step == Step::Prepare {
            say("preparing images, volumes and ports");
            self.prepare(group).await?;
            return Ok(if group.services.is_empty() && group.containers.is_empty() {
                Step::Swap
            } else {
                Step::Start
            });
        }
        let all: Vec<&ServiceMove> = group.services.iter().collect();
        let containers: Vec<&ContainerMove> = group.containers.iter().collect();
        match group.step {
            Step::Prepare | Step::Start => {
                say(&format!("starting in {to}"));
                self.start_overlapping(group).await?;
                Ok(Step::Swap)
            }
            Step::Swap => {
                // What has started meanwhile may have pruned them.
                for service in all.iter().filter(|service| service.stops_first) {
                    self.provide_images(to, service).await.map_err(of_service(service))?;
                }
                together(swap::units(group), async |unit| self.swap(group, &unit).await).await?;
                Ok(if all.is_empty() && containers.is_empty() { Step::Done } else { Step::Ready })
            }
            Step::Ready => {
                say("waiting until all is ready");
                tokio::select! {
                    ready = self.await_all(group) => ready?,
                    Err(failure) = self.switch_as_ready(group) => return Err(failure),
                }
                self.await_reachable(to, &group.overlapping()).await?;
                Ok(Step::Switch)
            }
            Step::Switch => {
                say(&format!("new connections go to {to}"));
                self.hand_over(HandoverStep::Switch(to), &all).await?;
                Ok(Step::Drain)
            }
            Step::Drain => {
                say("waiting for open connections");
                let drain = async || {
                    let watch = Watch::begin(self, to, &all, &containers).await?;
                    self.drain(&group.overlapping(), may_return.then_some(&watch)).await
                };
                match drain().await {
                    // One that has started before those that it calls may take this long to give up. Its successor decides.
                    Err(_) if !group.has_one_member() => {
                        self.await_all(group).await?;
                        drain().await?;
                    }
                    result => result?,
                }
                Ok(Step::Stop)
            }
            Step::Stop => {
                say(&format!("stopping in {from}"));
                together(group.overlapping(), async |s| {
                    self.retire_service(from, s).await.map_err(of_service(s))
                })
                .await?;
                Ok(Step::Release)
            }
            Step::Release | Step::Done => {
                if to == Side::Docker {
                    self.remove_from_rn(group).await?;
                }
                self.hand_over(HandoverStep::End, &all).await?;
                Ok(Step::Done)
            }
        }
    }

    /// Starts the services that may run on both sides. If others have to stop, these are waited for first, so that they are away only for
    /// their own start.
    async fn start_overlapping(&self, group: &Group) -> Result<(), Failure> {
        let (to, services) = (group.to, group.overlapping());
        let watch = Watch::begin(self, to, &services, &[]).await?;
        together(&services, async |s| self.start_service(to, s).await.map_err(of_service(s))).await?;
        if swap::units(group).is_empty() {
            return Ok(());
        }
        watch.until_tried(self.ready_timeout).await?;
        self.await_reachable(to, &self.running(to, &services).await?).await
    }

    /// Waits until the whole group is ready. What has ended for want of another member is started again, for as long as that helps.
    async fn await_all(&self, group: &Group) -> Result<(), Failure> {
        let all: Vec<&ServiceMove> = group.services.iter().collect();
        let containers: Vec<&ContainerMove> = group.containers.iter().collect();
        let mut revived = usize::MAX;
        loop {
            let watch = Watch::begin(self, group.to, &all, &containers).await?;
            let Err(failure) = watch.until_ready(self.ready_timeout, MONITOR_PERIOD).await else {
                return Ok(());
            };
            let (services, containers) = self.ended(group).await?;
            let count = services.len() + containers.len();
            if count == 0 || count >= revived || group.has_one_member() {
                return Err(failure);
            }
            revived = count;
            for service in services {
                self.start_service(group.to, service).await.map_err(of_service(service))?;
            }
            together(containers, async |c| self.start_container(group.to, c).await.map_err(of_container(c)))
                .await?;
        }
    }

    /// The members that have ended on the new side, and that nothing would start again.
    async fn ended<'g>(
        &self,
        group: &'g Group,
    ) -> Result<(Vec<&'g ServiceMove>, Vec<&'g ContainerMove>), Failure> {
        let mut services = Vec::new();
        for service in group.services.iter().filter(|service| service.running > 0) {
            if readiness::is_given_up(&self.tasks(group.to, &service.name).await?) {
                services.push(service);
            }
        }
        let mut containers = Vec::new();
        for container in &group.containers {
            if self.container_state(group.to, container).await?["Status"] == "exited" {
                containers.push(container);
            }
        }
        Ok((services, containers))
    }

    /// Once a member has stopped, the old side is no longer whole, so each service's ports switch as soon as it is ready. In other groups
    /// the old side serves until all are, which also spares those that call a slow one. Never ends but by an error.
    async fn switch_as_ready(&self, group: &Group) -> Result<!, Failure> {
        if !swap::units(group).is_empty() {
            let switches = together(group.overlapping(), async |service| {
                let runs =
                    poll(self.ready_timeout, async || Ok(self.running(group.to, &[service]).await?.pop()));
                let Some(service) = runs.await? else { return Ok(()) };
                self.await_reachable(group.to, &[service]).await?;
                self.hand_over(HandoverStep::Switch(group.to), &[service]).await
            });
            switches.await?;
        }
        pending().await
    }

    async fn remove_from_rn(&self, group: &Group) -> Result<(), Failure> {
        for service in &group.services {
            if let Some(ours) = self.inspect(Side::Rn, &service.name).await? {
                retry(async || found(self.machines.rn.delete(&["services", &ours.id]).done().await)).await?;
            }
        }
        together(&group.containers, async |c| self.remove_container(c).await.map_err(of_container(c))).await
    }
}
