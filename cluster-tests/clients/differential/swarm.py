"""A swarm of one node. The cases run in this order, between the first and the last."""

import base64

from case import Fields, case, for_each, merged
from containers import MIB, SECOND
from session import Json, Session

TASK = "TaskTemplate"
CONTAINER = f"{TASK}.ContainerSpec"

SERVICES: Fields = {
    "": [{}],
    "Name": ["-", "a.b"],
    "Labels": [{"a": "1"}],
    "Mode": [{"Replicated": {"Replicas": 0}}, {"Replicated": {}}, {"Global": {}}, {"ReplicatedJob": {}}, {"GlobalJob": {}}],
    "UpdateConfig": [
        {"Parallelism": 2, "Delay": SECOND, "FailureAction": "rollback", "Monitor": SECOND, "MaxFailureRatio": 0.5, "Order": "start-first"},
        {},
        {"FailureAction": "nosuch"},
    ],
    "RollbackConfig": [{"Parallelism": 2, "FailureAction": "continue"}, {"FailureAction": "rollback"}],
    "EndpointSpec": [
        {"Mode": "dnsrr"},
        {"Mode": "nosuch"},
        {"Ports": [{"TargetPort": 80, "PublishedPort": 18090}]},
        {"Ports": [{"Name": "dns", "Protocol": "udp", "TargetPort": 53, "PublishedPort": 18053, "PublishMode": "host"}]},
        {"Ports": [{"TargetPort": 80, "PublishedPort": 18090}, {"TargetPort": 81, "PublishedPort": 18090}]},
    ],
    f"{TASK}.Resources": [
        {},
        {"Limits": {"NanoCPUs": SECOND // 2, "MemoryBytes": 64 * MIB, "Pids": 99}, "Reservations": {"MemoryBytes": 8 * MIB}},
        {"Reservations": {"GenericResources": [{"DiscreteResourceSpec": {"Kind": "ssd", "Value": 1}}]}},
        {"Limits": {"MemoryBytes": 1000}},
    ],
    f"{TASK}.RestartPolicy": [{"Condition": "on-failure", "Delay": SECOND, "MaxAttempts": 3, "Window": 9 * SECOND}, {}, {"Condition": "x"}],
    f"{TASK}.Placement": [
        {"Constraints": ["node.role==manager", "node.labels.a != b"]},
        {"Constraints": ["nosuch==1"]},
        {"Constraints": ["no operator"]},
        {"Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}], "MaxReplicas": 2},
        {"Platforms": [{"Architecture": "amd64", "OS": "linux"}]},
    ],
    f"{TASK}.ForceUpdate": [range(1, 99)],
    f"{TASK}.Runtime": ["container"],
    f"{TASK}.Networks": [[{"Target": "host"}], [{"Target": "bridge"}], [{"Target": "nosuch"}], [{"Target": "ingress"}]],
    f"{TASK}.LogDriver": [{"Name": "json-file", "Options": {"max-size": "1m"}}, {"Name": "fluentd"}, {"Name": "loki"}],
    f"{CONTAINER}.Image": ["", "UPPER"],
    f"{CONTAINER}.Labels": [{"a": "1"}],
    f"{CONTAINER}.Command": [["sleep"]],
    f"{CONTAINER}.Hostname": ["{{.Node.Hostname}}"],
    f"{CONTAINER}.Env": [["B=2", "A={{.Task.Slot}}"], ["A={{.Nosuch}}"]],
    f"{CONTAINER}.Dir": ["/tmp"],
    f"{CONTAINER}.User": ["nobody"],
    f"{CONTAINER}.Groups": [["77"]],
    f"{CONTAINER}.Privileges": [{"CredentialSpec": None, "SELinuxContext": None}, {"SELinuxContext": {"Disable": True}}],
    f"{CONTAINER}.Init": [True, False],
    f"{CONTAINER}.TTY": [True],
    f"{CONTAINER}.OpenStdin": [True],
    f"{CONTAINER}.ReadOnly": [True],
    f"{CONTAINER}.Mounts": [
        [{"Type": "bind", "Source": "/etc", "Target": "/host", "ReadOnly": True, "BindOptions": {"Propagation": "rslave"}}],
        [{"Type": "volume", "Source": "v", "Target": "/v", "VolumeOptions": {"Labels": {"a": "1"}, "DriverConfig": {"Name": "glusterfs"}}}],
        [{"Type": "tmpfs", "Target": "/t", "TmpfsOptions": {"SizeBytes": MIB}}],
        [{"Source": "/etc", "Target": "/host"}],
    ],
    f"{CONTAINER}.StopSignal": ["SIGUSR1"],
    f"{CONTAINER}.StopGracePeriod": [range(SECOND, 99 * SECOND, SECOND), 0],
    f"{CONTAINER}.Healthcheck": [{"Test": ["NONE"]}, {"Test": ["CMD-SHELL", "true"], "Interval": SECOND, "StartPeriod": SECOND, "Retries": 2}],
    f"{CONTAINER}.Hosts": [["198.18.0.9 db db.example.org"]],
    f"{CONTAINER}.DNSConfig": [{"Nameservers": ["198.18.0.53"], "Search": ["example.org"], "Options": ["ndots:2"]}, {}],
    f"{CONTAINER}.Secrets": [[{"SecretID": "x", "SecretName": "nosuch", "File": {"Name": "f", "UID": "0", "GID": "0", "Mode": 256}}]],
    f"{CONTAINER}.Isolation": ["default"],
    f"{CONTAINER}.Sysctls": [{"net.core.somaxconn": "99"}],
    f"{CONTAINER}.CapabilityAdd": [["CAP_NET_ADMIN"], ["net_raw"]],
    f"{CONTAINER}.CapabilityDrop": [["ALL"]],
    f"{CONTAINER}.Ulimits": [[{"Name": "nofile", "Soft": 512, "Hard": 1024}]],
}

OVERLAYS: Fields = {
    "": [{}],
    "Attachable": [True],
    "Internal": [True],
    "Ingress": [True],
    "Options": [{"encrypted": "true"}, {"encrypted": ""}, {"com.docker.network.driver.mtu": "1400"}, {"nosuch": "1"}],
    "IPAM.Config": [[{"Subnet": "198.18.5.0/24"}]],
}

FILES: Fields = {
    "": [{}],
    "Name": ["-"],
    "Labels": [{"a": "1"}],
    "Data": [""],
    "Templating": [{"Name": "golang"}],
}

SWARMS: Fields = {
    "Labels": [{"a": "1"}],
    "Orchestration.TaskHistoryRetentionLimit": [range(1, 20)],
    "Raft.SnapshotInterval": [range(1000, 9000)],
    "Raft.KeepOldSnapshots": [2],
    "Dispatcher.HeartbeatPeriod": [7 * SECOND],
    "CAConfig.NodeCertExpiry": [48 * 3600 * SECOND, SECOND],
    "TaskDefaults.LogDriver": [{"Name": "json-file"}],
}


def update(s: Session, path: str, fields: Json, **query: Json) -> None:
    """Changes an object as clients do: reads it, and sends its spec back with its version."""
    while True:
        before = s.send("GET", path).body
        answer = s.send("POST", f"{path}/update", merged(before["Spec"], fields), version=before["Version"]["Index"], **query)
        if "out of sequence" not in str(answer.body):
            return s.answers.append(answer)


def node(s: Session) -> str:
    return f"/nodes/{s.send('GET', '/info').body['Swarm']['NodeID']}"


def service(s: Session, fields: Json) -> Json:
    return merged({"Name": s.name, TASK: {"ContainerSpec": {"Image": "busybox:latest", "Args": ["sleep", "600"]}}}, fields)


@case
def swarm_init(s: Session) -> None:
    s.post("/swarm/init", {"ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": "nosuch"})
    for _ in range(2):
        s.post("/swarm/init", {"ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": "192.0.2.1"})
    s.until(node(s), lambda it: it["Status"]["State"] == "ready")
    for path in ("/swarm", "/swarm/unlockkey", "/nodes", node(s)):
        s.get(path)
    s.post("/swarm/leave")
    s.delete(node(s))
    for kind in ("nodes", "services", "tasks", "secrets", "configs"):
        s.get(f"/{kind}/{s.name}")
        s.get(f"/{kind}", filters={"nosuch": ["1"]})
        s.delete(f"/{kind}/{s.name}")
        s.post(f"/{kind}/{s.name}/update", {}, version=1)
    s.get(f"/services/{s.name}/logs", stdout=1)
    s.get(f"/tasks/{s.name}/logs", stdout=1)


@case
def swarm_task(s: Session) -> None:
    def running(tasks: Json) -> Json:
        return next((task for task in tasks if task["Status"]["State"] == "running"), None)

    s.post("/services/create", service(s, {TASK: {"ContainerSpec": {"StopGracePeriod": 0}, "RestartPolicy": {"Condition": "none"}}}))
    task = running(s.until("/tasks", running, filters={"service": [s.name]}))
    s.get(f"/tasks/{task['ID']}")
    s.get("/services", status="true", filters={"name": [s.name]})
    path = f"/containers/{task['Status']['ContainerStatus']['ContainerID']}"
    s.get(f"{path}/json")
    s.post(f"{path}/kill", signal="HUP")
    for verb in ("start", "pause", "unpause"):
        s.post(f"{path}/{verb}")
    s.delete(path)
    s.post(f"{path}/stop", t=0)
    s.post(f"{path}/wait")
    s.until(f"/tasks/{task['ID']}", lambda it: (it["Status"]["State"], it["DesiredState"]) == ("failed", "shutdown"))
    s.get(f"/tasks/{task['ID']}")
    s.post("/containers/prune", filters={"label": [f"com.docker.swarm.service.name={s.name}"]})
    s.delete(f"/services/{s.name}")


@case
def swarm_node(s: Session) -> None:
    update(s, node(s), {"Role": "worker"})
    update(s, node(s), {"Availability": "nosuch"})
    # The services of the following cases get no containers.
    update(s, node(s), {"Availability": "drain", "Labels": {"a": "1"}, "Name": "first"})
    s.get(node(s))
    s.post(f"{node(s)}/update", {"Role": "manager", "Availability": "drain"}, version=1)


@for_each(SERVICES)
def swarm_service(s: Session, fields: Json) -> None:
    path = f"/services/{s.name}"
    if s.post("/services/create", service(s, fields)).status == 201:
        s.note("spec of a service", s.send("GET", path).body["Spec"])
        s.note("spec of a service with defaults", s.send("GET", path, insertDefaults="true").body["Spec"])
        s.delete(path)


@case
def swarm_service_update(s: Session) -> None:
    path = f"/services/{s.name}"
    for _ in range(2):
        s.post("/services/create", service(s, {"Mode": {"Replicated": {"Replicas": 0}}}))
    update(s, path, {}, rollback="previous")
    update(s, path, {"Name": "other"})
    update(s, path, {"Mode": {"Replicated": None, "Global": {}}})
    s.post(f"{path}/update", service(s, {}), version=1)
    s.post(f"{path}/update", service(s, {}))
    update(s, path, {"Labels": {"a": "1"}}, rollback="none")
    s.get(path)
    update(s, path, {}, rollback="previous")
    s.note("spec of a service", s.send("GET", path).body["Spec"])
    s.delete(path)


@for_each(OVERLAYS)
def swarm_overlay(s: Session, fields: Json) -> None:
    path = f"/networks/{s.name}"
    if s.post("/networks/create", {"Name": s.name, "Driver": "overlay"} | fields).status == 201:
        s.until(path, lambda it: any("Gateway" in subnet for subnet in it["IPAM"]["Config"] or []))
        s.get(path)
        s.send("POST", "/services/create", service(s, {TASK: {"Networks": [{"Target": s.name, "Aliases": ["a"]}]}}))
        s.delete(path)
        s.send("DELETE", f"/services/{s.name}")
        s.until("/tasks", lambda tasks: not tasks)
        s.delete(path)


@for_each(FILES)
def swarm_file(s: Session, fields: Json) -> None:
    for kind in ("secrets", "configs"):
        path, spec = f"/{kind}/{s.name}", {"Name": s.name, "Data": base64.b64encode(b"text").decode()} | fields
        if s.post(f"/{kind}/create", spec).status == 201:
            s.post(f"/{kind}/create", spec)
            update(s, path, {"Labels": {"b": "2"}})
            update(s, path, {"Data": base64.b64encode(b"other").decode()})
            s.get(path)
            s.get(f"/{kind}", filters={"name": [s.name]})
            s.delete(path)


@for_each(SWARMS)
def swarm_update(s: Session, fields: Json) -> None:
    update(s, "/swarm", fields)
    s.get("/swarm")


@case
def swarm_leave(s: Session) -> None:
    s.post("/swarm/leave", force="true")
    s.get("/swarm")
