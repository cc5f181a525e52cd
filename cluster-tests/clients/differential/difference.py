"""Where two answers differ for a client."""

import ipaddress
import re
from collections.abc import Iterator
from dataclasses import dataclass

from session import Answer, Json

# Clients decide by these words in an error. The rest of a message is for people, and may be better than Docker's.
MATCHED_WORDS = [
    "no such",
    "no such container",
    "no such image",
    "no such volume",
    "no such exec",
    "not found",
    "already exists",
    "already in use",
    "in use",
    "is not running",
    "is paused",
    "is not paused",
    "is already paused",
    "is not connected",
    "active endpoints",
    "not a swarm manager",
    "not part of a swarm",
    "already part of a swarm",
    "out of sequence",
    "invalid reference format",
    "executable file not found",
    "permission denied",
    "conflict",
]

# What no two daemons have in common. An empty text or the zero time still differs from these.
CHANCE = [
    (r"\b[0-9a-f]{64}\b|\b[0-9a-z]{25}\b|\b[0-9a-f]{12}\b", "<id>"),
    (r"\b[2-9]\d{3}-\d\d-\d\dT[\d:.]+(Z|[+-][\d:]+)", "<time>"),
    (r"\b([0-9a-f]{2}:){5}[0-9a-f]{2}\b", "<mac>"),
    (r"(Less than a|About a|\d+) (second|minute)s?", "<duration>"),
    (r"(?s)^(-----BEGIN |SWMTKN-|SWMKEY-|MFkw).*", "<key>"),
    (r"^/tmp/.*/(data|exec|x)\b.*", "<path>"),
]

# Numbers of which it only counts whether they are zero: times, process ids, sizes, positions in the raft log.
MEASURES = {"Created", "time", "timeNano", "Pid", "PID", "Index", "Size", "VirtualSize", "SizeRootFs", "LayersSize"}

# Lists in no particular order.
UNORDERED = (".Ports", ".Mounts", ".DNSNames")

# The cases choose their addresses from here. All others are the daemon's choice.
CHOSEN = ipaddress.ip_network("198.18.0.0/15")


@dataclass(frozen=True)
class Difference:
    """`place` is the request and the path in its answer."""

    place: str
    theirs: Json
    ours: Json


def of_answers(theirs: Answer, ours: Answer) -> Iterator[Difference]:
    """What a client of dockerd would miss in rnd's answer."""
    if theirs.status != ours.status:
        yield Difference(f"{theirs.request} {theirs.status} is {ours.status}", theirs.body, ours.body)
    if theirs.status >= 400 and ours.status >= 400:
        said, we_said = str(theirs.body).lower(), str(ours.body).lower()
        for words in MATCHED_WORDS:
            if words in said and words not in we_said:
                yield Difference(f"{theirs.request} says {words}", theirs.body, ours.body)
    elif theirs.status == ours.status:
        yield from of_values(f"{theirs.request} ", theirs.body, ours.body)


def of_values(place: str, theirs: Json, ours: Json) -> Iterator[Difference]:
    """Further members are additions, and nothing breaks on an empty list or object instead of null."""
    if isinstance(theirs, dict) and isinstance(ours, dict):
        ours = {general(key): value for key, value in ours.items()}
        for key, value in theirs.items():
            key = general(key)
            if key not in ours:
                yield Difference(f"{place}.{key}", value, "<missing>")
            elif key in MEASURES and isinstance(value, int) and isinstance(ours[key], int):
                yield from of_values(f"{place}.{key}", min(value, 1), min(ours[key], 1))
            else:
                yield from of_values(f"{place}.{key}", value, ours[key])
    elif isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        if place.endswith(UNORDERED):
            theirs, ours = sorted(theirs, key=lambda it: general(str(it))), sorted(ours, key=lambda it: general(str(it)))
        for one, other in zip(theirs, ours):
            yield from of_values(f"{place}[]", one, other)
    elif isinstance(theirs, str) and isinstance(ours, str):
        if general(theirs) != general(ours):
            yield Difference(place, theirs, ours)
    elif theirs != ours and not (theirs is None and ours in ([], {})):
        yield Difference(place, theirs, ours)


def general(text: str) -> str:
    """The text without what is chance."""
    for pattern, word in CHANCE:
        text = re.sub(pattern, word, text)
    try:
        address = ipaddress.ip_interface(text)
    except ValueError:
        return text
    is_chance = address.is_private and address.ip not in CHOSEN and not (address.is_loopback or address.is_unspecified)
    return f"<IPv{address.version}>/{address.network.prefixlen}" if is_chance else text
