"""Compares `rnctl stack config` with `docker compose config` on generated projects.

    merging.py RNCTL COMPOSE [FIRST_SEED [SEEDS]]
"""

import json
import pathlib
import random
import subprocess
import sys
import tempfile

import yaml

SERVICES = ["a", "b", "c"]
FILES = {"one.env": 'A=one\nURL=x://${HOST:-none}\n', "two.env": 'A=two\nQ="a\\tb\\a"\n'}


def some(dice, items):
    return dice.choices(items, k=dice.randint(1, 3))


def one(dice, items):
    return [dice.choice(items)]


def service(dice, name, keyed):
    earlier = SERVICES[:SERVICES.index(name)]
    words = [[], "", None, "run it", ["x", "y z"]]
    choices = {
        "command": dice.choice(words),
        "entrypoint": dice.choice(words),
        "environment": dice.choice([keyed(dice, ["A=1", "A=2", "B=", "A", "HOST=db"]), {"A": dice.choice([3, None, ""])}]),
        "env_file": some(dice, list(FILES)),
        "labels": dice.choice([keyed(dice, ["k=1", "k=2", "l="]), {"k": "3"}]),
        "ports": some(dice, ["80:80", "81:81/udp", "81:81", "82"]),
        "volumes": keyed(dice, ["./x:/x", "./y:/x:ro", "/z:/z"]),
        "secrets": keyed(dice, ["k", {"source": "l", "target": "/run/secrets/k"}, {"source": "k", "target": "other"}]),
        "tmpfs": keyed(dice, ["/t", "/t:size=1m", "/u"]),
        "cap_add": some(dice, ["NET_ADMIN", "SYS_TIME"]),
        "dns": dice.choice(["192.0.2.1", some(dice, ["192.0.2.2", "192.0.2.3"])]),
        "user": dice.choice(["", "nobody", "1"]),
        "tty": dice.choice([True, False]),
        "stop_grace_period": dice.choice(["1s", "1d", "1m30s"]),
        "healthcheck": dice.choice([{"test": "true"}, {"test": ["CMD", "x"], "retries": 2}, {"interval": "5s"}]),
    }
    if earlier:
        other = dice.choice(earlier)
        long = dice.choice([{"condition": "service_healthy"}, {"condition": "service_started", "required": False}])
        choices["depends_on"] = dice.choice([[other], {other: long}])
    return dict(dice.sample(sorted(choices.items()), dice.randint(1, 5)))


def project(dice):
    """The files by their names, and those of them that are given with -f."""
    extends = dice.random() < 0.4

    def later():
        return {"services": {name: service(dice, name, one) for name in sorted(set(some(dice, SERVICES)))}, **networks()}

    def networks():
        pools = [{"subnet": "10.9.0.0/24"}, {"subnet": "10.9.0.0/24", "gateway": "10.9.0.9"}]
        return {"networks": {"default": {"ipam": {"config": one(dice, pools)}}}}

    # When Compose merges a list that has a key twice, the result depends on the other list. rn always takes the last.
    keyed = one if extends else some
    first = {name: {**service(dice, name, keyed), "image": name} for name in SERVICES}
    files, main = {}, {"name": "p", "services": first, "secrets": {name: {"file": "one.env"} for name in "kl"}, **networks()}
    if dice.random() < 0.4:
        files["part.yml"] = [{"services": {"a": first.pop("a")}}]
        main["include"] = ["part.yml"]
        if dice.random() < 0.5:
            first["a"] = service(dice, "a", one)
    if extends:
        first["c"]["extends"] = dice.choice(["a", "b"])
    files["main.yml"] = [main] + [later() for _ in range(dice.randint(0, 1))]
    files.update({f"over{n}.yml": [later()] for n in range(dice.randint(0, 2))})
    texts = {name: "\n---\n".join(map(json.dumps, documents)) for name, documents in files.items()}
    return {**texts, **FILES}, [name for name in texts if name != "part.yml"]


def meaning(project, name):
    """What a container would get, in one form for both programs."""
    service = project["services"][name]
    dependencies = service.get("depends_on") or {}
    if isinstance(dependencies, list):
        dependencies = {name: {} for name in dependencies}
    entrypoint = service.get("entrypoint")
    volumes = service.get("volumes", [])
    # rn prints them in the long form. Each is a path, and whether it has a size.
    tmpfs = [(text.split(":")[0], ":" in text) for text in service.get("tmpfs", [])]
    tmpfs += [(v["target"], "size" in v.get("tmpfs", {})) for v in volumes if v["type"] == "tmpfs"]
    return {
        **{key: service.get(key) or None for key in ["image", "command", "user", "tty", "labels", "stop_grace_period", "healthcheck"]},
        **{key: sorted(set(service.get(key, []))) for key in ["cap_add", "dns"]},
        "entrypoint": [] if entrypoint == [""] else entrypoint,
        "environment": {name: value for name, value in service.get("environment", {}).items() if value is not None},
        "ports": sorted({(str(port.get("published", "")), port["target"], port["protocol"]) for port in service.get("ports", [])}),
        "volumes": sorted((v["target"], v["source"], v.get("read_only", False)) for v in volumes if v["type"] != "tmpfs"),
        "tmpfs": sorted(tmpfs),
        "secrets": sorted((str(pathlib.Path("/run/secrets", s.get("target", s["source"]))), s["source"]) for s in service.get("secrets", [])),
        "pools": project["networks"]["default"]["ipam"]["config"],
        "depends_on": {name: (d.get("condition", "service_started"), d.get("required", True)) for name, d in dependencies.items()},
    }


def differences(rnctl, compose, seed):
    texts, given = project(random.Random(seed))
    with tempfile.TemporaryDirectory() as folder:
        for name, text in texts.items():
            pathlib.Path(folder, name).write_text(text)

        def run(command, flag, more):
            words = command + [word for name in given for word in (flag, name)] + more
            return subprocess.run(words, cwd=folder, env={"HOME": folder}, capture_output=True, text=True)

        theirs, ours = run([compose], "-f", ["config"]), run([rnctl, "stack", "config"], "-c", [])
    if theirs.returncode:
        return None
    if ours.returncode:
        return [ours.stderr.strip()]
    theirs, ours = (yaml.safe_load(result.stdout) for result in (theirs, ours))
    pairs = [(name, meaning(theirs, name), meaning(ours, name)) for name in SERVICES]
    return [f"{name}.{key}: {want[key]!r} is {have[key]!r}" for name, want, have in pairs for key in want if want[key] != have[key]]


def main(rnctl, compose, first="0", count="200"):
    results = {seed: differences(rnctl, compose, seed) for seed in range(int(first), int(first) + int(count))}
    for seed, found in results.items():
        for line in found or []:
            print(f"seed {seed}: {line}")
    compared = [found for found in results.values() if found is not None]
    print(f"{compared.count([])} of the {len(compared)} projects that Compose accepts are the same")
    return any(compared) or not compared


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
