//! A container runtime and a network in memory.

use super::*;

/// Containers in memory. Records all operations.
#[derive(Default)]
pub(super) struct FakeRuntime {
    pub(super) containers: Mutex<BTreeMap<ContainerId, (ContainerRecord, watch::Sender<ContainerState>)>>,
    pub(super) log: Mutex<Vec<String>>,
    pub(super) ignores_term: bool,
    /// Limits how many containers can be created. None means no limit.
    pub(super) creating: Option<Arc<Semaphore>>,
    /// Exit code of commands in containers.
    pub(super) check: Mutex<i32>,
}

impl FakeRuntime {
    pub(super) fn note(&self, what: &str) {
        self.log.lock().push(what.to_owned());
    }

    pub(super) fn log(&self) -> Vec<String> {
        self.log.lock().clone()
    }

    pub(super) fn exit(&self, code: i32) {
        for (_, state) in self.containers.lock().values() {
            state.send_replace(ContainerState::Exited(ExitStatus { code, ..ExitStatus::default() }));
        }
    }

    pub(super) fn put(&self, task: &Task, state: ContainerState) {
        let config = NewContainer {
            id: ContainerId::random(),
            name: task.name(),
            task: Some(TaskRef {
                task: task.id.clone(),
                service: task.service_id.clone(),
                service_name: task.service_name.clone(),
                node: id("a"),
            }),
            spec: task.spec.container.clone(),
            limits: Default::default(),
            netns: Some("/netns".into()),
            shared: None,
            addrs: Vec::new(),
            name_servers: NameServers::Resolver,
            files: Vec::new(),
            auto_remove: false,
        };
        self.insert(config, state);
    }

    pub(super) fn insert(&self, config: NewContainer, state: ContainerState) -> Container {
        let record = ContainerRecord {
            hostname: config.id.short().to_owned(),
            id: config.id.clone(),
            name: config.name,
            task: config.task,
            image: config.spec.image,
            image_id: String::new(),
            command: Vec::new(),
            env: Vec::new(),
            mounts: Vec::new(),
            labels: BTreeMap::new(),
            created_at: 0,
            domainname: String::new(),
            netns: config.netns,
            shares_with: None,
            resolver: None,
            stop_signal: 15,
            stop_grace_ms: 100,
            apparmor_profile: String::new(),
            tty: false,
            health: config.spec.healthcheck.as_ref().map(|h| HealthCheck {
                args: h.test.clone(),
                interval: Duration::from_millis(20),
                timeout: Duration::from_secs(60),
                retries: 2,
                start_period: Duration::ZERO,
                start_interval: Duration::ZERO,
            }),
            logging: runtime::Logging::default(),
        };
        let sender = watch::Sender::new(state.clone());
        self.containers.lock().insert(config.id, (record.clone(), sender));
        Container { record, state, paused: false }
    }
}

#[async_trait]
impl Runtime for FakeRuntime {
    async fn resolve_image(&self, reference: &str) -> RuntimeResult<Image> {
        if reference == "missing" {
            return Err(
                ::image::ImageError::NoSuchImage { image: reference.into(), why: String::new() }.into()
            );
        }
        if reference == "stalled" {
            // The registry has accepted the connection but does not answer.
            std::future::pending::<()>().await;
        }
        Ok(fake_image(reference))
    }

    async fn create(&self, config: NewContainer) -> RuntimeResult<Container> {
        self.note("create");
        if let Some(creating) = &self.creating {
            creating.acquire().await.unwrap().forget();
        }
        Ok(self.insert(config, ContainerState::Created { pid: 7 }))
    }

    async fn start(&self, id: &ContainerId) -> RuntimeResult<i32> {
        self.note("start");
        let containers = self.containers.lock();
        let (record, state) =
            containers.get(id).ok_or_else(|| RuntimeError::NoSuchContainer(id.to_string()))?;
        if record.image == "broken" {
            return Err(RuntimeError::Create("exec: no such file".into()));
        }
        state.send_replace(ContainerState::Running { pid: 7, started_at: 1 });
        Ok(7)
    }

    async fn signal(&self, id: &ContainerId, signal: i32) -> RuntimeResult<()> {
        self.note(&format!("signal {signal}"));
        if signal == 9 || !self.ignores_term {
            let containers = self.containers.lock();
            let status = ExitStatus { code: 128 + signal, ..ExitStatus::default() };
            containers[id].1.send_replace(ContainerState::Exited(status));
        }
        Ok(())
    }

    fn watch(&self, id: &ContainerId) -> RuntimeResult<watch::Receiver<ContainerState>> {
        let containers = self.containers.lock();
        containers
            .get(id)
            .map(|c| c.1.subscribe())
            .ok_or_else(|| RuntimeError::NoSuchContainer(id.to_string()))
    }

    async fn delete(&self, id: &ContainerId, _: bool) -> RuntimeResult<()> {
        self.note("delete");
        self.containers.lock().remove(id);
        Ok(())
    }

    fn list(&self) -> Vec<Container> {
        let containers = self.containers.lock();
        containers
            .values()
            .map(|(r, s)| Container { record: r.clone(), state: s.borrow().clone(), paused: false })
            .collect()
    }

    async fn exec(&self, _: &ContainerId, _: ExecConfig) -> RuntimeResult<ExecSession> {
        // The output of health checks comes from a real process, which provides the pipes.
        let mut child = tokio::process::Command::new("echo")
            .arg("checked")
            .stdout(std::process::Stdio::piped())
            .stderr(std::process::Stdio::piped())
            .spawn()
            .map_err(|e| RuntimeError::Create(e.to_string()))?;
        let (stdout, stderr) = (child.stdout.take().unwrap(), child.stderr.take().unwrap());
        child.wait().await.unwrap();
        let (sender, exit) = tokio::sync::oneshot::channel();
        let code = *self.check.lock();
        sender.send(code).unwrap();
        Ok(ExecSession { io: ExecIo::Pipes { stdin: None, stdout, stderr }, parent_pid: None, exit })
    }

    async fn logs(
        &self,
        id: &ContainerId,
        _: LogOptions,
    ) -> RuntimeResult<BoxStream<'static, RuntimeResult<LogLine>>> {
        Err(RuntimeError::NoSuchContainer(id.to_string()))
    }

    async fn park(&self, _: &ContainerId, _: &str, _: Vec<OwnedFd>) -> RuntimeResult<()> {
        Ok(())
    }

    async fn unpark(&self, _: &ContainerId, _: &str) -> RuntimeResult<Vec<OwnedFd>> {
        Ok(Vec::new())
    }
}

fn fake_image(reference: &str) -> Image {
    Image {
        id: "sha256:0".into(),
        digests: Vec::new(),
        tags: vec![reference.into()],
        created_at: 0,
        size: 0,
        config_json: String::new(),
        document: Default::default(),
        layers: Vec::new(),
    }
}

/// Sandboxes in memory.
#[derive(Default)]
pub(super) struct FakeNetwork {
    pub(super) up: Mutex<BTreeSet<WorkloadId>>,
    pub(super) log: Mutex<Vec<String>>,
    pub(super) listening: FakeSockets,
    pub(super) half_open: Mutex<BTreeSet<u64>>,
    /// How often those were asked for.
    pub(super) half_open_looks: Mutex<usize>,
}

/// The ports on which tasks listen, and how often they were checked. None means that this cannot be determined.
#[derive(Clone, Default)]
pub(super) struct FakeSockets(pub(super) Arc<Mutex<(Option<BTreeSet<Port>>, usize)>>);

impl Sockets for FakeSockets {
    fn ports(&mut self, _: Protocol) -> Result<BTreeSet<Port>, String> {
        let mut seen = self.0.lock();
        seen.1 += 1;
        seen.0.clone().ok_or_else(|| "the module inet_diag is missing".into())
    }
}

#[async_trait]
impl Network for FakeNetwork {
    async fn up(&self, workload: &Arc<Workload>, _: &ContainerId) -> Result<TaskNetwork, NetworkError> {
        self.log.lock().push("up".into());
        if workload.name.starts_with("conflict.") {
            let conflict = network::reconciler::PortConflict {
                protocol: Protocol::Tcp,
                port: 8080,
                wanted_by: workload.name.clone(),
                cause: network::reconciler::ConflictCause::InUse(Some("nginx (pid 12)".into())),
            };
            return Err(NetworkError::Sandbox(conflict.into()));
        }
        self.up.lock().insert(workload.id.clone());
        Ok(TaskNetwork { netns: Some("/netns".into()), ..TaskNetwork::default() })
    }

    async fn created(&self, _: &Arc<Workload>, _: &ContainerId) {}

    async fn adopt(&self, workload: &Arc<Workload>, _: &ContainerId) -> Result<TaskNetwork, NetworkError> {
        self.log.lock().push("adopt".into());
        self.up.lock().insert(workload.id.clone());
        Ok(TaskNetwork { netns: Some("/netns".into()), ..TaskNetwork::default() })
    }

    async fn sockets(&self, _: Option<&Path>, _: i32) -> Result<Box<dyn Sockets>, String> {
        Ok(Box::new(self.listening.clone()))
    }

    async fn half_open(&self, _: &Path) -> BTreeSet<u64> {
        *self.half_open_looks.lock() += 1;
        self.half_open.lock().clone()
    }

    async fn down(&self, workload: &WorkloadId) {
        self.log.lock().push("down".into());
        self.up.lock().remove(workload);
    }
}
