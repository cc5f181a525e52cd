"""The daemon itself, images, volumes and local networks."""

from case import Fields, case, for_each
from containers import container
from session import Json, Session, archive

BRIDGE = "com.docker.network.bridge"

VOLUMES: Fields = {
    "": [{}],
    "Name": ["/"],
    "Driver": ["local"],
    "DriverOpts": [{"type": "tmpfs", "device": "tmpfs", "o": "size=1m"}, {"nosuch": "1"}],
    "Labels": [{"a": "1"}],
}

NETWORKS: Fields = {
    "Name": ["bridge", "host", ""],
    "Driver": ["", "bridge", "overlay", "host", "macvlan"],
    "Scope": ["local"],
    "Internal": [True],
    "Attachable": [True],
    "Ingress": [True],
    "ConfigOnly": [True],
    "ConfigFrom": [{"Network": "nosuch"}],
    "CheckDuplicate": [True],
    "Labels": [{"a": "1"}],
    "Options": [
        {f"{BRIDGE}.name": "chosen0"},
        {f"{BRIDGE}.enable_icc": "false"},
        {f"{BRIDGE}.enable_ip_masquerade": "0"},
        {f"{BRIDGE}.host_binding_ipv4": "127.0.0.1"},
        {f"{BRIDGE}.inhibit_ipv4": "true"},
        {f"{BRIDGE}.enable_icc": "maybe"},
        {"com.docker.network.driver.mtu": "1200"},
        {"nosuch": "1"},
    ],
    "IPAM.Driver": ["default"],
    "IPAM.Options": [{"nosuch": "1"}],
    "IPAM.Config": [
        [{"Subnet": "198.18.1.0/24"}],
        [{"Subnet": "198.18.1.0/24", "Gateway": "198.18.1.254", "IPRange": "198.18.1.128/25"}],
        [{"Subnet": "198.18.1.0/24", "AuxiliaryAddresses": {"router": "198.18.1.2"}}],
        [{"Subnet": "198.18.1.0/31"}],
        [{"Subnet": "198.18.1.0/24", "Gateway": "198.18.2.1"}],
        [{"Subnet": "x"}],
    ],
    "": [{"EnableIPv6": True, "IPAM": {"Config": [{"Subnet": "198.18.1.0/24"}, {"Subnet": "fd00:7::/64"}]}}],
}

ENDPOINTS: Fields = {
    "": [{}],
    "Aliases": [["one", "two"]],
    "IPAMConfig": [{"IPv4Address": "198.18.1.9"}, {"IPv4Address": "198.18.9.9"}, {"LinkLocalIPs": ["169.254.1.1"]}],
    "DriverOpts": [{"nosuch": "1"}],
    "Links": [["other:alias"]],
}


@case
def daemon(s: Session) -> None:
    s.get("/_ping")
    s.get("/nosuch")
    s.get("/plugins")
    s.get("/plugins/nosuch/json")
    s.delete("/plugins/nosuch")
    for path in ("/version", "/info"):
        s.note(f"types in {path}", {name: type(value).__name__ for name, value in s.send("GET", path).body.items() if value is not None})
    s.note("members of /system/df", dict.fromkeys(s.send("GET", "/system/df").body))
    s.post("/build/prune")
    s.get("/events", since=2, until=1)


@case
def outside_of_a_swarm(s: Session) -> None:
    for path in ("/swarm", "/swarm/unlockkey", "/nodes", "/services", "/tasks", "/secrets", "/configs", "/services/x", "/nodes/x"):
        s.get(path)
    s.post("/swarm/leave")
    s.post("/swarm/unlock", {"UnlockKey": "x"})
    s.post("/swarm/join", {"ListenAddr": "0.0.0.0", "RemoteAddrs": [], "JoinToken": "x"})


@case
def image_missing(s: Session) -> None:
    for verb in ("json", "history", "get"):
        s.get(f"/images/{s.name}/{verb}")
    s.get("/images/UPPER/json")
    s.post(f"/images/{s.name}/tag", repo="other")
    s.delete(f"/images/{s.name}")
    s.post("/commit", {}, container=s.name)


@case
def image_tags(s: Session) -> None:
    s.post("/images/busybox/tag", repo=s.name, tag="1")
    s.post("/images/busybox/tag", repo="UPPER")
    s.get(f"/images/{s.name}:1/json")
    s.get(f"/images/{s.name}:1/history")
    s.get("/images/json", filters={"reference": [s.name]})
    s.get("/images/json", filters={"nosuch": ["1"]})
    s.delete(f"/images/{s.name}:1")
    s.post("/images/prune", filters={"label": [s.name]})


@case
def image_commit(s: Session) -> None:
    with container(s, {"Env": ["A=1"], "Labels": {"a": "1"}}):
        s.post("/commit", {}, container=s.name, repo=s.name, comment="why", author="who", changes="EXPOSE 80")
        s.get(f"/images/{s.name}/json")
        s.delete("/images/busybox")
    s.delete(f"/images/{s.name}")


@case
def image_build(s: Session) -> None:
    s.send("POST", "/build", archive(Dockerfile="FROM busybox\nCOPY a /a\nENV A=1\nUSER nobody\nVOLUME /v\n", a="1"), t=s.name)
    s.get(f"/images/{s.name}/json")
    s.send("DELETE", f"/images/{s.name}")
    s.post("/build", archive(a="1"))


@for_each(VOLUMES)
def volume(s: Session, fields: Json) -> None:
    s.post("/volumes/create", {"Name": s.name} | fields)
    s.post("/volumes/create", {"Name": s.name} | fields)
    s.get(f"/volumes/{s.name}")
    s.get("/volumes", filters={"name": [s.name]})
    s.delete(f"/volumes/{s.name}")
    s.delete(f"/volumes/{s.name}", force=1)


@case
def volume_in_use(s: Session) -> None:
    s.send("POST", "/volumes/create", {"Name": s.name, "Labels": {s.name: ""}})
    with container(s, {"HostConfig": {"Binds": [f"{s.name}:/v"]}}, start=False):
        s.delete(f"/volumes/{s.name}")
        s.get("/volumes", filters={"dangling": ["true"], "name": [s.name]})
    s.post("/volumes/prune", filters={"label": [s.name]})
    s.send("DELETE", f"/volumes/{s.name}")


@for_each(NETWORKS)
def network(s: Session, fields: Json) -> None:
    s.post("/networks/create", {"Name": s.name, "Options": {}, "EnableIPv6": False} | fields)
    s.get(f"/networks/{s.name}")
    s.get("/networks", filters={"name": [s.name]})
    s.delete(f"/networks/{s.name}")


@case
def network_predefined(s: Session) -> None:
    for name in ("bridge", "host", "none"):
        s.get(f"/networks/{name}")
        s.delete(f"/networks/{name}")
    s.post(f"/networks/{s.name}/connect", {"Container": s.name})
    s.get("/networks", filters={"nosuch": ["1"]})


@for_each(ENDPOINTS)
def network_endpoint(s: Session, fields: Json) -> None:
    network = f"/networks/{s.name}"
    spec = {"Name": s.name, "IPAM": {"Config": [{"Subnet": "198.18.1.0/24"}]}, "Labels": {s.name: ""}}
    s.send("POST", "/networks/create", spec)
    s.post("/networks/create", spec)
    with container(s) as path:
        if s.post(f"{network}/connect", {"Container": s.name, "EndpointConfig": fields}).status == 200:
            s.post(f"{network}/connect", {"Container": s.name})
            s.get(f"{path}/json")
            s.get(network)
            s.delete(network)
            s.post(f"{network}/disconnect", {"Container": s.name})
        s.post(f"{network}/disconnect", {"Container": s.name})
    s.post("/networks/prune", filters={"label": [s.name]})
