//! The keys of compose files: the version since which each exists, and the type of its value.

use crate::schema::{
    Field, Fields, NEVER, SPEC,
    Shape::{
        self, Anything, Boolean, Duration, Ignored, Integer, List, Mapping, Mode, Named, Newer, Null, Number,
        OneOf, Ports, Set, Text, Word,
    },
};

const fn since(minor: u8, name: &'static str, shape: Shape) -> Field {
    Field { name, since: minor, shape }
}

const fn key(name: &'static str, shape: Shape) -> Field {
    since(0, name, shape)
}

/// A key that only the Compose specification has.
const fn newer(name: &'static str, shape: Shape) -> Field {
    since(SPEC, name, shape)
}

/// The same, without a meaning in a swarm.
const fn ignored(name: &'static str) -> Field {
    newer(name, Ignored)
}

/// A mapping without other keys.
const fn closed(known: &'static [Field]) -> Fields {
    Fields { known, required: &[], extensions: NEVER, open: NEVER }
}

/// A mapping that may have any other keys.
const fn open(known: &'static [Field]) -> Fields {
    Fields { known, required: &[], extensions: 0, open: 0 }
}

/// A mapping that may have other keys if they start with `x-`.
const fn extensible(known: &'static [Field]) -> Fields {
    Fields { known, required: &[], extensions: 7, open: NEVER }
}

const TEXTS: Shape = Set(&Text);
const TEXT_OR_LIST: Shape = OneOf(&[Text, TEXTS]);
const COMMAND: Shape = OneOf(&[Text, List(&Text), Newer(&Null)]);
const AMOUNT: Shape = OneOf(&[Text, Newer(&Number)]);
const SCALAR: Shape = OneOf(&[Text, Number]);
const LIST_OR_MAP: Shape = OneOf(&[Mapping(&OneOf(&[Text, Number, Newer(&Boolean), Null])), TEXTS]);
const OPTIONS: Shape = Mapping(&SCALAR);

/// The whole file.
pub(crate) static FILE: Fields = Fields {
    known: &[
        key("version", Text),
        newer("name", Text),
        newer("include", List(&OneOf(&[Text, Shape::Fields(&INCLUDE)]))),
        ignored("models"),
        key("services", Named(&Shape::Fields(&SERVICE))),
        key("networks", Named(&OneOf(&[Shape::Fields(&NETWORK), Null]))),
        key("volumes", Named(&OneOf(&[Shape::Fields(&VOLUME), Null]))),
        since(1, "secrets", Named(&Shape::Fields(&SECRET))),
        since(3, "configs", Named(&Shape::Fields(&CONFIG))),
    ],
    required: &[],
    extensions: 4,
    open: NEVER,
};

static SERVICE: Fields = extensible(&[
    key("deploy", OneOf(&[Shape::Fields(&DEPLOY), Null])),
    key("build", OneOf(&[Text, Shape::Fields(&BUILD)])),
    key("cap_add", TEXTS),
    key("cap_drop", TEXTS),
    since(9, "cgroupns_mode", Text),
    key("cgroup_parent", Text),
    key("command", COMMAND),
    since(3, "configs", List(&OneOf(&[Text, Shape::Fields(&FILE_REFERENCE)]))),
    key("container_name", Text),
    since(3, "credential_spec", Shape::Fields(&CREDENTIAL_SPEC)),
    key("depends_on", OneOf(&[TEXTS, Newer(&Named(&Shape::Fields(&DEPENDENCY)))])),
    key("devices", Set(&OneOf(&[Text, Newer(&Shape::Fields(&DEVICE))]))),
    key("dns", TEXT_OR_LIST),
    key("dns_search", TEXT_OR_LIST),
    key("domainname", Text),
    key("entrypoint", COMMAND),
    key("env_file", OneOf(&[Text, Set(&OneOf(&[Text, Newer(&Shape::Fields(&ENV_FILE))]))])),
    key("environment", LIST_OR_MAP),
    key("expose", Set(&SCALAR)),
    key("external_links", TEXTS),
    key("extra_hosts", OneOf(&[Mapping(&OneOf(&[Text, Number, Newer(&TEXTS), Null])), TEXTS])),
    key("healthcheck", Shape::Fields(&HEALTHCHECK)),
    key("hostname", Text),
    key("image", Text),
    since(7, "init", Boolean),
    key("ipc", Text),
    since(5, "isolation", Text),
    key("labels", LIST_OR_MAP),
    key("links", TEXTS),
    key("logging", Shape::Fields(&LOGGING)),
    key("mac_address", Text),
    key("network_mode", Text),
    key("networks", OneOf(&[TEXTS, Named(&OneOf(&[Shape::Fields(&SERVICE_NETWORK), Null]))])),
    since(13, "oom_score_adj", Integer),
    key("pid", OneOf(&[Text, Null])),
    key("ports", Set(&OneOf(&[Ports, Shape::Fields(&PORT)]))),
    key("privileged", Boolean),
    key("read_only", Boolean),
    key("restart", Text),
    since(1, "secrets", List(&OneOf(&[Text, Shape::Fields(&FILE_REFERENCE)]))),
    key("security_opt", TEXTS),
    key("shm_size", SCALAR),
    key("stdin_open", Boolean),
    key("stop_grace_period", Duration),
    key("stop_signal", Text),
    key("sysctls", LIST_OR_MAP),
    key("tmpfs", TEXT_OR_LIST),
    key("tty", Boolean),
    key("ulimits", Mapping(&OneOf(&[Integer, Shape::Fields(&ULIMIT)]))),
    key("user", Text),
    key("userns_mode", Text),
    key("volumes", Set(&OneOf(&[Text, Shape::Fields(&SERVICE_VOLUME)]))),
    key("working_dir", Text),
    newer("cpus", SCALAR),
    newer("dns_opt", TEXTS),
    newer("extends", OneOf(&[Text, Shape::Fields(&EXTENDS)])),
    newer("gpus", OneOf(&[Word(&["all"]), List(&Shape::Fields(&DEVICE_REQUEST))])),
    newer("group_add", Set(&SCALAR)),
    newer("label_file", TEXT_OR_LIST),
    newer("mem_limit", SCALAR),
    newer("mem_reservation", SCALAR),
    newer("pids_limit", Integer),
    newer("profiles", TEXTS),
    newer("scale", Integer),
    ignored("annotations"),
    ignored("attach"),
    ignored("blkio_config"),
    ignored("cgroup"),
    ignored("cpu_count"),
    ignored("cpu_percent"),
    ignored("cpu_period"),
    ignored("cpu_quota"),
    ignored("cpu_rt_period"),
    ignored("cpu_rt_runtime"),
    ignored("cpu_shares"),
    ignored("cpuset"),
    ignored("develop"),
    ignored("device_cgroup_rules"),
    ignored("mem_swappiness"),
    ignored("memswap_limit"),
    ignored("oom_kill_disable"),
    ignored("platform"),
    ignored("pull_policy"),
    ignored("pull_refresh_after"),
    ignored("runtime"),
    ignored("storage_opt"),
    ignored("uts"),
    // `options` refuses these, if the service is deployed.
    newer("models", Anything),
    newer("post_start", Anything),
    newer("pre_stop", Anything),
    newer("provider", Anything),
    newer("use_api_socket", Anything),
    newer("volume_driver", Anything),
    newer("volumes_from", Anything),
]);

static INCLUDE: Fields = Fields {
    required: &["path"],
    ..closed(&[key("path", TEXT_OR_LIST), key("env_file", TEXT_OR_LIST), key("project_directory", Text)])
};

static EXTENDS: Fields =
    Fields { required: &["service"], ..closed(&[key("service", Text), key("file", Text)]) };

static DEPENDENCY: Fields = closed(&[
    key("condition", Word(&["service_started", "service_healthy", "service_completed_successfully"])),
    key("required", Boolean),
    key("restart", Boolean),
]);

static DEVICE: Fields = Fields {
    required: &["source"],
    ..closed(&[key("source", Text), key("target", Text), key("permissions", Text)])
};

static DEVICE_REQUEST: Fields = closed(&[
    key("capabilities", TEXTS),
    key("count", OneOf(&[Integer, Text])),
    key("device_ids", Set(&SCALAR)),
    key("driver", Text),
    ignored("options"),
]);

static ENV_FILE: Fields = Fields {
    required: &["path"],
    ..closed(&[key("path", Text), key("required", Boolean), key("format", Word(&["raw"]))])
};

static BUILD: Fields = Fields {
    known: &[
        key("context", Text),
        key("dockerfile", Text),
        key("args", LIST_OR_MAP),
        since(2, "cache_from", TEXTS),
        since(3, "labels", LIST_OR_MAP),
        since(4, "network", Text),
        since(4, "target", Text),
        since(5, "shm_size", SCALAR),
        since(9, "extra_hosts", LIST_OR_MAP),
    ],
    required: &[],
    extensions: NEVER,
    open: 11,
};

static FILE_REFERENCE: Fields =
    open(&[key("source", Text), key("target", Text), key("uid", Text), key("gid", Text), key("mode", Mode)]);

static CREDENTIAL_SPEC: Fields =
    closed(&[since(8, "config", Text), key("file", Text), key("registry", Text)]);

static HEALTHCHECK: Fields = closed(&[
    key("disable", Boolean),
    key("interval", Duration),
    key("retries", Number),
    key("test", COMMAND),
    key("timeout", Duration),
    since(4, "start_period", Duration),
    since(12, "start_interval", Duration),
]);

static LOGGING: Fields =
    closed(&[key("driver", Text), key("options", Mapping(&OneOf(&[Text, Number, Null])))]);

static SERVICE_NETWORK: Fields = closed(&[
    key("aliases", TEXTS),
    since(13, "driver_opts", OPTIONS),
    key("ipv4_address", Text),
    key("ipv6_address", Text),
    ignored("gw_priority"),
    ignored("interface_name"),
    ignored("link_local_ips"),
    ignored("mac_address"),
    ignored("priority"),
]);

static PORT: Fields = closed(&[
    key("mode", Text),
    key("target", Integer),
    key("published", Integer),
    key("protocol", Text),
    newer("name", Text),
    newer("host_ip", Text),
    ignored("app_protocol"),
]);

static ULIMIT: Fields = Fields {
    known: &[key("hard", Integer), key("soft", Integer)],
    required: &["soft", "hard"],
    extensions: NEVER,
    open: NEVER,
};

static SERVICE_VOLUME: Fields = Fields {
    known: &[
        key("type", Text),
        key("source", Text),
        key("target", Text),
        key("read_only", Boolean),
        key("consistency", Text),
        key("bind", Shape::Fields(&BIND)),
        key("volume", Shape::Fields(&VOLUME_OPTIONS)),
        since(6, "tmpfs", Shape::Fields(&TMPFS)),
        ignored("image"),
    ],
    required: &["type"],
    extensions: NEVER,
    open: NEVER,
};

static BIND: Fields = open(&[
    key("propagation", Text),
    newer("create_host_path", Boolean),
    newer("recursive", Word(&["enabled", "disabled", "writable", "readonly"])),
    ignored("selinux"),
]);
static VOLUME_OPTIONS: Fields =
    open(&[key("nocopy", Boolean), key("subpath", Text), newer("labels", LIST_OR_MAP)]);
static TMPFS: Fields =
    open(&[key("size", OneOf(&[Integer, Newer(&Text)])), newer("mode", Mode), newer("options", TEXTS)]);

static DEPLOY: Fields = closed(&[
    key("mode", Text),
    since(2, "endpoint_mode", Text),
    key("replicas", Integer),
    key("labels", LIST_OR_MAP),
    since(7, "rollback_config", Shape::Fields(&UPDATE_CONFIG)),
    key("update_config", Shape::Fields(&UPDATE_CONFIG)),
    key("resources", Shape::Fields(&RESOURCES)),
    key("restart_policy", Shape::Fields(&RESTART_POLICY)),
    key("placement", Shape::Fields(&PLACEMENT)),
]);

static UPDATE_CONFIG: Fields = closed(&[
    key("parallelism", Integer),
    key("delay", Duration),
    key("failure_action", Text),
    key("monitor", Duration),
    key("max_failure_ratio", Number),
    since(4, "order", Word(&["start-first", "stop-first"])),
]);

static RESOURCES: Fields =
    closed(&[key("limits", Shape::Fields(&LIMITS)), key("reservations", Shape::Fields(&RESERVATIONS))]);

static LIMITS: Fields = closed(&[key("cpus", AMOUNT), key("memory", AMOUNT), since(9, "pids", Integer)]);

static RESERVATIONS: Fields = closed(&[
    key("cpus", AMOUNT),
    key("memory", AMOUNT),
    newer("devices", List(&Shape::Fields(&DEVICE_REQUEST))),
    since(5, "generic_resources", List(&Shape::Fields(&GENERIC_RESOURCE))),
]);

static GENERIC_RESOURCE: Fields = closed(&[key("discrete_resource_spec", Shape::Fields(&DISCRETE_RESOURCE))]);
static DISCRETE_RESOURCE: Fields = closed(&[key("kind", Text), key("value", Number)]);

static RESTART_POLICY: Fields = closed(&[
    key("condition", Text),
    key("delay", Duration),
    key("max_attempts", Integer),
    key("window", Duration),
]);

static PLACEMENT: Fields = closed(&[
    key("constraints", List(&Text)),
    since(3, "preferences", List(&Shape::Fields(&PREFERENCE))),
    since(8, "max_replicas_per_node", Integer),
]);

static PREFERENCE: Fields = closed(&[key("spread", Text)]);

static EXTERNAL: Fields = closed(&[key("name", Text)]);
const EXTERNAL_OR_BOOLEAN: Shape = OneOf(&[Boolean, Shape::Fields(&EXTERNAL)]);

static NETWORK: Fields = extensible(&[
    since(5, "name", Text),
    key("driver", Text),
    key("driver_opts", OPTIONS),
    key("ipam", Shape::Fields(&IPAM)),
    key("external", EXTERNAL_OR_BOOLEAN),
    key("internal", Boolean),
    since(2, "attachable", Boolean),
    newer("enable_ipv4", Boolean),
    newer("enable_ipv6", Boolean),
    key("labels", LIST_OR_MAP),
]);

static IPAM: Fields = closed(&[
    key("driver", Text),
    key("config", List(&Shape::Fields(&IPAM_SUBNET))),
    newer("options", OPTIONS),
]);
static IPAM_SUBNET: Fields = closed(&[
    key("subnet", Text),
    newer("ip_range", Text),
    newer("gateway", Text),
    newer("aux_addresses", Mapping(&Text)),
]);

static VOLUME: Fields = extensible(&[
    since(4, "name", Text),
    key("driver", Text),
    key("driver_opts", OPTIONS),
    key("external", EXTERNAL_OR_BOOLEAN),
    since(1, "labels", LIST_OR_MAP),
    since(10, "x-cluster-spec", Anything),
]);

static SECRET: Fields = extensible(&[
    since(5, "name", Text),
    key("file", Text),
    key("external", EXTERNAL_OR_BOOLEAN),
    key("labels", LIST_OR_MAP),
    newer("environment", Text),
    since(8, "driver", Text),
    since(8, "driver_opts", OPTIONS),
    since(8, "template_driver", Text),
]);

static CONFIG: Fields = extensible(&[
    since(5, "name", Text),
    key("file", Text),
    key("external", EXTERNAL_OR_BOOLEAN),
    key("labels", LIST_OR_MAP),
    newer("content", Text),
    newer("environment", Text),
    since(8, "template_driver", Text),
]);
