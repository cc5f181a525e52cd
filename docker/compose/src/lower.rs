//! Says in a swarm's terms what the Compose specification says about single containers.

use std::{
    collections::BTreeSet,
    mem::take,
    path::{Path, PathBuf},
};

use crate::{
    document::{
        Amounts, Compose, Condition, DeviceRequest, FileReference, Healthcheck, RestartPolicy, Service,
        ServiceVolume, TmpfsOptions,
    },
    error::Cause,
};

/// Makes jobs of the services whose completion others wait for: only a job has runs that can be told apart, and an end.
pub(crate) fn awaited_as_jobs(compose: &mut Compose) -> Result<(), Cause> {
    let dependencies = compose.services.values().flat_map(|service| &service.depends_on.0);
    let awaited: BTreeSet<String> = dependencies
        .filter(|(_, d)| d.condition == Condition::Completed)
        .map(|(name, _)| name.clone())
        .collect();
    for (name, service) in compose.services.iter_mut().filter(|(name, _)| awaited.contains(*name)) {
        let deploy = &mut service.deploy;
        if !deploy.is_job() {
            let restarts_always = match &deploy.restart_policy {
                Some(policy) => policy.condition == "any",
                None => matches!(service.restart.as_str(), "always" | "unless-stopped"),
            };
            if restarts_always {
                let what = "is always restarted, so it never completes, but another service waits for that: \
                            write restart: \"no\" or on-failure, or wait for service_healthy";
                return Err(Cause::at(format!("services.{name}"), what));
            }
            let mode = if deploy.mode.is_empty() { "replicated" } else { &deploy.mode };
            deploy.mode = format!("{mode}-job");
            (deploy.update_config, deploy.rollback_config) = (None, None);
            // The check of the application's image would kill a long migration; Compose lets it finish.
            service.healthcheck = Some(Healthcheck { disable: true, ..Healthcheck::default() });
        }
        // A swarm would repeat it for ever, and the deployment would not learn that it has failed.
        if service.restart.is_empty() {
            service.restart = "no".into();
        }
    }
    Ok(())
}

/// Moves keys to their places in `deploy` and `volumes`. What `deploy` says itself wins.
pub(crate) fn service(name: &str, service: &mut Service) -> Result<(), Cause> {
    let deploy = &mut service.deploy;
    deploy.replicas = deploy.replicas.or(service.scale.take());
    let (cpus, memory, pids) =
        (take(&mut service.cpus), take(&mut service.mem_limit), take(&mut service.pids_limit));
    fill(&mut deploy.resources.limits, Amounts { cpus, memory, pids: pids.max(0), ..Amounts::default() });
    let memory = take(&mut service.mem_reservation);
    fill(&mut deploy.resources.reservations, Amounts { memory, ..Amounts::default() });
    let reserved = deploy.resources.reservations.iter_mut().flat_map(|amounts| take(&mut amounts.devices));
    let gpus = take(&mut service.gpus).into_iter();
    for request in reserved.chain(gpus.map(|gpus| DeviceRequest { capabilities: vec!["gpu".into()], ..gpus }))
    {
        let names = cdi_names(request).map_err(|what| Cause::at(format!("services.{name}"), what))?;
        service.devices.extend(names);
    }
    if service.restart == "no" {
        deploy
            .restart_policy
            .get_or_insert(RestartPolicy { condition: "none".into(), ..RestartPolicy::default() });
    }
    if let Some(check) = service.healthcheck.as_mut().filter(|check| check.disable) {
        check.test.clear();
    }
    let path_in = |dir: &str, file: &FileReference| {
        Path::new(dir).join(if file.target.is_empty() { &file.source } else { &file.target })
    };
    keep_last_at_each_path(&mut service.secrets, |secret| path_in("/run/secrets", secret));
    keep_last_at_each_path(&mut service.configs, |config| path_in("/", config));
    keep_last_at_each_path(&mut service.volumes, |volume| volume.target.clone().into());
    keep_last_at_each_path(&mut service.tmpfs, |text| text.split(':').next().unwrap_or_default().into());
    for text in take(&mut service.tmpfs) {
        let mount = tmpfs(&text)
            .map_err(|what| Cause::at(format!("services.{name}.tmpfs"), format!("{text}: {what}")))?;
        service.volumes.push(mount);
    }
    Ok(())
}

fn keep_last_at_each_path<T>(mounts: &mut Vec<T>, path: impl Fn(&T) -> PathBuf) {
    let mut seen = BTreeSet::new();
    mounts.reverse();
    mounts.retain(|mount| seen.insert(path(mount)));
    mounts.reverse();
}

fn cdi_names(request: DeviceRequest) -> Result<Vec<String>, String> {
    let DeviceRequest { capabilities, count, device_ids, driver } = request;
    let count = match count.as_str() {
        "" | "all" => -1,
        number => {
            number.parse().map_err(|_| format!("asks for {number:?} devices: write a number or all"))?
        }
    };
    let request = docker_api::container::host_config::DeviceRequest {
        driver,
        count,
        device_ids,
        capabilities: vec![capabilities],
        ..Default::default()
    };
    request.cdi_names().map_err(|error| format!("asks for devices: {}", error.message))
}

fn fill(amounts: &mut Option<Amounts>, more: Amounts) {
    fn or<T: Default + PartialEq>(own: &mut T, other: T) {
        if *own == T::default() {
            *own = other;
        }
    }
    if more != Amounts::default() {
        let amounts = amounts.get_or_insert_default();
        or(&mut amounts.cpus, more.cpus);
        or(&mut amounts.memory, more.memory);
        or(&mut amounts.pids, more.pids);
    }
}

/// Parses `path[:option,…]`.
fn tmpfs(text: &str) -> Result<ServiceVolume, String> {
    let (target, list) = text.split_once(':').unwrap_or((text, ""));
    let (mut options, mut read_only) = (TmpfsOptions::default(), false);
    for option in list.split(',') {
        match option.split_once('=').unwrap_or((option, "")) {
            ("size", size) => options.size = proto::parse::size::bytes(size)?,
            ("mode", mode) => {
                options.mode =
                    u32::from_str_radix(mode, 8).map_err(|_| format!("{mode:?} is no octal mode"))?;
            }
            ("exec" | "uid" | "gid", _) => options.options.push(option.to_owned()),
            ("ro", "") => read_only = true,
            // Every tmpfs is like that, or it makes no difference to one.
            ("" | "rw" | "noexec" | "nosuid" | "nodev" | "noatime" | "relatime", "") => {}
            _ => {
                return Err(format!(
                    "the option {option} is not supported: use size, mode, uid, gid, exec or ro"
                ));
            }
        }
    }
    let (kind, target) = ("tmpfs".to_owned(), target.to_owned());
    Ok(ServiceVolume { kind, target, read_only, tmpfs: Some(options), ..ServiceVolume::default() })
}
