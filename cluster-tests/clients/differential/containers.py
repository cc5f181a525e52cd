"""Containers and execs."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

from case import Fields, body, case, for_each, merged
from session import Json, Session, archive

MIB = 1 << 20
SECOND = 10**9
SLEEPER = {"Image": "busybox", "Cmd": ["sleep", "600"]}

# Any of these can be combined.
INDEPENDENT: Fields = {
    "Hostname": ["box"],
    "Domainname": ["example.org"],
    "User": ["nobody", "1000:1000"],
    "AttachStdin": [True],
    "AttachStdout": [True],
    "AttachStderr": [True],
    "ExposedPorts": [{"80/tcp": {}, "53/udp": {}}],
    "Tty": [True],
    "OpenStdin": [True],
    "StdinOnce": [True],
    "Env": [["B=2", "A=1", "UNSET"], []],
    "ArgsEscaped": [True],
    "Volumes": [{"/data": {}}],
    "WorkingDir": ["/tmp"],
    "OnBuild": [["RUN true"]],
    "Labels": [{"a": "1", "empty": ""}],
    "StopSignal": ["SIGUSR1", "15"],
    "StopTimeout": [range(1, 99), 0, -1],
    "Shell": [["/bin/sh", "-c"]],
    "Healthcheck": [{"Test": ["NONE"]}, {"Test": ["CMD", "true"], "Interval": 900 * SECOND, "Timeout": SECOND, "Retries": 2}, {}],
    "Unknown": ["ignored"],
    "HostConfig.Unknown": ["ignored"],
    "HostConfig.ContainerIDFile": ["/tmp/id"],
    "HostConfig.LogConfig": [{"Type": "json-file", "Config": {"max-size": "1m"}}, {"Type": "none"}, {"Type": "local"}],
    "HostConfig.RestartPolicy": [{"Name": "always"}, {"Name": "on-failure", "MaximumRetryCount": 3}, {"Name": "no"}, {"Name": ""}],
    "HostConfig.ConsoleSize": [[40, 120]],
    "HostConfig.Annotations": [{"a": "1"}],
    "HostConfig.CapAdd": [["NET_ADMIN", "cap_sys_time"], ["ALL"]],
    "HostConfig.CapDrop": [["CHOWN"], []],
    "HostConfig.CgroupnsMode": ["host", "private"],
    "HostConfig.Dns": [["198.18.0.53"], []],
    "HostConfig.DnsOptions": [["ndots:2"]],
    "HostConfig.DnsSearch": [["example.org"], ["."]],
    "HostConfig.ExtraHosts": [["db:198.18.0.9", "six:2001:db8::1"], ["host:host-gateway"]],
    "HostConfig.GroupAdd": [["daemon", "77"]],
    "HostConfig.IpcMode": ["private", "shareable", "host", "none"],
    "HostConfig.OomScoreAdj": [range(1, 1000)],
    "HostConfig.PidMode": ["host"],
    "HostConfig.ReadonlyRootfs": [True],
    "HostConfig.SecurityOpt": [["no-new-privileges:true"], ["seccomp=unconfined", "apparmor=unconfined"], ["label=disable"]],
    "HostConfig.Tmpfs": [{"/scratch": "size=1m,noexec"}],
    "HostConfig.UsernsMode": ["host"],
    "HostConfig.ShmSize": [range(MIB, 99 * MIB, MIB)],
    "HostConfig.Sysctls": [{"net.core.somaxconn": "99"}],
    "HostConfig.Runtime": ["runc"],
    "HostConfig.Isolation": ["default"],
    "HostConfig.CpuShares": [range(2, 4096)],
    "HostConfig.Memory": [range(64 * MIB, 512 * MIB, MIB)],
    "HostConfig.CpuPeriod": [50_000],
    "HostConfig.CpuQuota": [range(20_000, 90_000), -1],
    "HostConfig.CpusetCpus": ["0"],
    "HostConfig.CpusetMems": ["0"],
    "HostConfig.Devices": [[{"PathOnHost": "/dev/null", "PathInContainer": "/dev/sink", "CgroupPermissions": "rw"}]],
    "HostConfig.DeviceCgroupRules": [["c 7:128 rwm"]],
    "HostConfig.MemoryReservation": [range(8 * MIB, 60 * MIB, MIB)],
    "HostConfig.MemorySwappiness": [range(100), -1],
    "HostConfig.PidsLimit": [range(50, 999), -1, 0],
    "HostConfig.Ulimits": [[{"Name": "nofile", "Soft": 512, "Hard": 1024}]],
    "HostConfig.Init": [False],
    "HostConfig.CpuCount": [0],
    "HostConfig.MaskedPaths": [["/proc/kcore"], []],
    "HostConfig.ReadonlyPaths": [["/proc/sys"], []],
}

# These exclude others, or are wrong.
OTHERS: Fields = {
    "Image": ["nosuch", "", "UPPER", "busybox:latest", "docker.io/library/busybox"],
    "Cmd": ["true", ["nosuch"], ["/etc"], 5],
    "Entrypoint": [["sleep"], [""], [], "env"],
    "User": ["nosuch"],
    "WorkingDir": ["relative", "/made/on/demand"],
    "Env": [["=1"], [""]],
    "ExposedPorts": [{"80": {}}, {"x/tcp": {}}],
    "NetworkDisabled": [True],
    "MacAddress": ["02:00:00:00:00:07", "x"],
    "StopSignal": ["NOSUCH"],
    "Healthcheck": [{"Test": ["CMD", "true"], "Interval": 5}, {"Test": ["CMD", "true"], "Retries": -1}],
    "HostConfig.Binds": [["/etc:/host:ro"], ["/etc:/host:ro,z"], ["named:/v"], ["/etc:relative"], ["/etc:/a", "/usr:/a"], ["/etc:/a:x"]],
    "HostConfig.Mounts": [
        [{"Type": "bind", "Source": "/etc", "Target": "/host", "ReadOnly": True}],
        [{"Type": "bind", "Source": "/nosuch", "Target": "/host"}],
        [{"Type": "volume", "Source": "named", "Target": "/v", "VolumeOptions": {"NoCopy": True}}],
        [{"Type": "tmpfs", "Target": "/t", "TmpfsOptions": {"SizeBytes": MIB, "Mode": 0o700}}],
        [{"Type": "nosuch", "Target": "/t"}],
    ],
    "HostConfig.LogConfig": [{"Type": "nosuch"}, {"Type": "json-file", "Config": {"nosuch": "1"}}],
    "HostConfig.NetworkMode": ["", "default", "bridge", "host", "none", "nosuch", "container:nosuch"],
    "": [
        {"ExposedPorts": {"80/tcp": {}}, "HostConfig": {"PortBindings": {"80/tcp": [binding]}}}
        for binding in ({"HostIp": "127.0.0.1", "HostPort": "18080"}, {"HostPort": "18081"}, {"HostPort": "18082-18083"}, {"HostPort": "x"})
    ],
    "HostConfig.RestartPolicy": [{"Name": "nosuch"}, {"Name": "always", "MaximumRetryCount": 1}],
    "HostConfig.AutoRemove": [True],
    "HostConfig.VolumeDriver": ["local"],
    "HostConfig.VolumesFrom": [["nosuch"]],
    "HostConfig.CapAdd": [["NOSUCH"]],
    "HostConfig.ExtraHosts": [["nocolon"]],
    "HostConfig.IpcMode": ["nosuch", "container:nosuch"],
    "HostConfig.Links": [["nosuch:alias"]],
    "HostConfig.OomScoreAdj": [1001],
    "HostConfig.PidMode": ["nosuch"],
    "HostConfig.Privileged": [True],
    "HostConfig.PublishAllPorts": [True],
    "HostConfig.SecurityOpt": [["nosuch"]],
    "HostConfig.StorageOpt": [{"size": "1G"}],
    "HostConfig.UTSMode": ["host", "nosuch"],
    "HostConfig.ShmSize": [-1],
    "HostConfig.Runtime": ["nosuch", "io.containerd.runc.v2"],
    "HostConfig.Isolation": ["hyperv"],
    "HostConfig.Memory": [1000],
    "HostConfig.NanoCpus": [range(10**8, 10**9, 10**7), 999 * SECOND],
    "HostConfig.CgroupParent": ["parent"],
    "HostConfig.BlkioWeight": [300, 5],
    "HostConfig.CpuPeriod": [5],
    "HostConfig.CpusetCpus": ["x", "9999"],
    "HostConfig.DeviceRequests": [[{"Count": -1, "Capabilities": [["gpu"]]}]],
    "HostConfig.MemorySwap": [64 * MIB],
    "HostConfig.MemorySwappiness": [101],
    "HostConfig.OomKillDisable": [True],
    "HostConfig.KernelMemory": [64 * MIB],
    "HostConfig.KernelMemoryTCP": [64 * MIB],
    "HostConfig.CpuPercent": [50],
    "HostConfig.Ulimits": [[{"Name": "nosuch", "Soft": 1, "Hard": 1}]],
    "HostConfig": [None, {"Memory": 64 * MIB, "MemorySwap": -1}, {"AutoRemove": True, "RestartPolicy": {"Name": "always"}}],
}

UPDATES: Fields = {
    "CpuShares": [range(2, 4096)],
    "CpuQuota": [range(20_000, 90_000)],
    "CpuPeriod": [50_000],
    "NanoCpus": [range(10**8, 10**9, 10**7)],
    "CpusetCpus": ["0"],
    "Memory": [1000],
    "MemoryReservation": [16 * MIB],
    "PidsLimit": [range(50, 999), -1],
    "RestartPolicy": [{"Name": "unless-stopped"}, {"Name": "nosuch"}],
    "BlkioDeviceReadBps": [[]],
    "Ulimits": [[{"Name": "nofile", "Soft": 512, "Hard": 1024}]],
    "": [{"Memory": 64 * MIB, "MemorySwap": 96 * MIB}, {}],
}

EXECS: Fields = {
    "Cmd": [["sh", "-c", "echo out; exit 3"], [], ["nosuch"]],
    "Env": [["A=1"]],
    "User": ["nobody", "nosuch"],
    "WorkingDir": ["/tmp"],
    "Privileged": [True],
    "Tty": [True],
    "DetachKeys": ["ctrl-a", "nosuch"],
}


@contextmanager
def container(s: Session, fields: Json = None, start: bool = True) -> Iterator[str]:
    """A container's path."""
    path = f"/containers/{s.name}"
    s.send("POST", "/containers/create", merged(SLEEPER, fields or {}), name=s.name)
    if start:
        s.send("POST", f"{path}/start")
    try:
        yield path
    finally:
        s.send("DELETE", path, force=1, v=1)


def create_and_start(s: Session, fields: Json) -> None:
    path = f"/containers/{s.name}"
    if s.post("/containers/create", merged(SLEEPER, fields), name=s.name).status != 201:
        return
    s.get(f"{path}/json")
    # Otherwise it may end at any moment.
    if s.post(f"{path}/start").status == 204 and not {"Cmd", "Entrypoint"} & fields.keys():
        s.get(f"{path}/json")
        s.get("/containers/json", filters={"name": [s.name]})
    s.delete(path, force=1, v=1)


@for_each(INDEPENDENT)
def container_field(s: Session, fields: Json) -> None:
    create_and_start(s, fields)


@for_each(OTHERS)
def container_odd_field(s: Session, fields: Json) -> None:
    create_and_start(s, fields)


@for_each({"": [{}] * 8})
def container_fields_combined(s: Session, fields: Json) -> None:
    for path in s.random.sample(sorted(INDEPENDENT), 8):
        fields = merged(fields, body(s, path, s.random.choice(INDEPENDENT[path])))
    create_and_start(s, fields)


@for_each(UPDATES)
def container_update(s: Session, fields: Json) -> None:
    with container(s) as path:
        s.post(f"{path}/update", fields)
        s.get(f"{path}/json")


@for_each(EXECS)
def container_exec(s: Session, fields: Json) -> None:
    with container(s) as path:
        created = s.post(f"{path}/exec", {"Cmd": ["sh", "-c", "echo $A $PWD $(id -u)"], "AttachStdout": True} | fields)
        if created.status == 201:
            run = f"/exec/{created.body['Id']}"
            s.get(f"{run}/json")
            s.get(f"{path}/json")
            s.post(f"{run}/start", {"Tty": "Tty" in fields})
            s.until(f"{run}/json", lambda it: not it["Running"])
            s.get(f"{run}/json")


def each_verb(s: Session, path: str) -> None:
    """Requests that leave a container as it is, or are refused."""
    for verb in ("json", "top", "changes"):
        s.get(f"{path}/{verb}")
    s.get(f"{path}/logs", stdout=1)
    s.get(f"{path}/logs")
    s.get(f"{path}/archive", path="/etc/config")
    s.get(f"{path}/archive", path="/nosuch")
    s.ask("HEAD", f"{path}/archive", path="/nosuch")
    s.post(f"{path}/resize", h=30, w=90)
    s.post(f"{path}/kill", signal="WINCH")
    s.post(f"{path}/kill", signal="NOSUCH")
    s.post(f"{path}/exec", {"Cmd": ["true"]})
    s.post(f"{path}/rename", name="-")
    s.post(f"{path}/update", {})
    s.post(f"{path}/wait", condition="nosuch")


@case
def container_missing(s: Session) -> None:
    path = f"/containers/{s.name}"
    each_verb(s, path)
    for verb in ("start", "stop", "restart", "pause", "unpause", "wait", "attach"):
        s.post(f"{path}/{verb}")
    s.get(f"{path}/export")
    s.get(f"{path}/stats", stream=0)
    s.delete(path)
    s.get(f"/exec/{s.name}/json")
    s.post(f"/exec/{s.name}/start", {})
    s.post(f"/exec/{s.name}/resize", h=1, w=1)


@case
def container_created(s: Session) -> None:
    with container(s, start=False) as path:
        each_verb(s, path)
        s.post("/containers/create", SLEEPER, name=s.name)
        for verb in ("stop", "pause", "unpause", "wait"):
            s.post(f"{path}/{verb}")
        s.get("/containers/json", all=1, size=1, filters={"name": [s.name]})


@case
def container_running(s: Session) -> None:
    with container(s) as path:
        each_verb(s, path)
        s.post(f"{path}/start")
        s.post(f"{path}/unpause")
        s.delete(path)
        s.note("members of stats", sorted(s.send("GET", f"{path}/stats", stream=0, **{"one-shot": 1}).body.keys() - {"os_type"}))
        s.post(f"{path}/restart", t=0)
        s.get(f"{path}/json")


@case
def container_paused(s: Session) -> None:
    with container(s) as path:
        s.post(f"{path}/pause")
        s.get(f"{path}/json")
        s.get("/containers/json", filters={"name": [s.name]})
        for verb in ("pause", "start", "attach"):
            s.post(f"{path}/{verb}")
        s.post(f"{path}/exec", {"Cmd": ["true"]})
        s.delete(path)
        s.post(f"{path}/stop", t=0)
        s.get(f"{path}/json")


@case
def container_exited(s: Session) -> None:
    with container(s, {"Cmd": ["sh", "-c", "echo one; echo two; touch /made; exit 7"]}) as path:
        s.post(f"{path}/wait")
        each_verb(s, path)
        s.get(f"{path}/logs", stdout=1, tail=1)
        s.post(f"{path}/stop")
        s.get(f"{path}/stats", stream=0)
        s.get("/containers/json", filters={"exited": ["7"], "status": ["exited"], "name": [s.name]})
        s.post(f"{path}/rename", name=f"{s.name}2")
        s.delete(f"{path}2")


@case
def container_restarting(s: Session) -> None:
    with container(s, {"Cmd": ["false"], "HostConfig": {"RestartPolicy": {"Name": "always"}}}) as path:
        states = set()
        s.until(f"{path}/json", lambda it: states.add(it["State"]["Status"]) or it["RestartCount"] >= 5)
        s.note("states while it restarts", sorted(states))
        s.until(f"{path}/json", lambda it: it["State"]["Restarting"])
        s.delete(path)
        s.post(f"{path}/exec", {"Cmd": ["true"]})
        s.post(f"{path}/kill")
        s.note("state after kill", s.send("GET", f"{path}/json").body["State"]["Status"])


@case
def container_files(s: Session) -> None:
    with container(s) as path:
        s.ask("PUT", f"{path}/archive", archive(a="1"), path="/tmp")
        s.ask("PUT", f"{path}/archive", archive(a="1"), path="/nosuch")
        s.ask("PUT", f"{path}/archive", archive(a="1"), path="/tmp/a")
        for inside in ("/tmp", "/tmp/", "/tmp/.", "tmp/a", "/tmp/a/", "/bin/sh", ""):
            s.get(f"{path}/archive", path=inside)
        s.note("names below /", [n for n in s.send("GET", f"{path}/archive", path="/").body if "config" in n])


@case
def container_lists(s: Session) -> None:
    with container(s, {"Labels": {s.name: "1"}}) as path:
        for filters in ({"nosuch": ["1"]}, {"status": ["nosuch"]}, {"before": ["nosuch"]}, {"label": {f"{s.name}=1": True}}, "x"):
            s.get("/containers/json", filters=filters)
        s.get(f"/containers//{s.name}/json")
        s.post(f"{path}/stop", t=0)
        s.post("/containers/prune", filters={"label": [s.name]})


@case
def container_events(s: Session) -> None:
    since = f"{time.time():.6f}"
    with container(s) as path:
        for verb in ("pause", "unpause", "kill"):
            s.send("POST", f"{path}/{verb}")
    s.get("/events", since=since, until=f"{time.time():.6f}", filters={"container": [s.name]})
    s.get("/events", since=since, until=f"{time.time():.6f}", filters={"type": ["network"]})
