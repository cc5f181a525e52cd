"""Requests to one daemon, and a record of its answers."""

import http.client
import io
import json
import random
import re
import socket
import tarfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

Json = Any


@dataclass(frozen=True)
class Answer:
    """What a daemon has answered to `request`, which is a method and a path."""

    request: str
    status: int
    body: Json


class Connection(http.client.HTTPConnection):
    def __init__(self, path: str) -> None:
        super().__init__("docker", timeout=120)
        self.path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(120)
        self.sock.connect(self.path)


class Session:
    """One case at one daemon. Both daemons get sessions with the same seed, and so the same requests."""

    def __init__(self, path: str, version: str, seed: str) -> None:
        self.path = path
        self.version = version
        self.random = random.Random(seed)
        self.name = "t" + "".join(self.random.choices("ghijklmnpqrstuvwxyz", k=6))
        self.answers: list[Answer] = []

    def send(self, method: str, path: str, body: Json = None, **query: Json) -> Answer:
        """A request whose answer is not compared. A body of bytes is an archive."""
        texts = {k: v if isinstance(v, (str, int)) else json.dumps(v) for k, v in query.items()}
        url = f"/v{self.version}{path}" + (f"?{urlencode(texts)}" if texts else "")
        headers = {}
        if body is not None:
            is_archive = isinstance(body, bytes)
            headers["Content-Type"] = "application/x-tar" if is_archive else "application/json"
            body = body if is_archive else json.dumps(body).encode()
        connection = Connection(self.path)
        try:
            connection.request(method, url, body, headers)
            response = connection.getresponse()
            parsed = parse(response.getheader("Content-Type", ""), response.read())
        finally:
            connection.close()
        general = re.sub(rf"{self.name}[\w-]*|\b[0-9a-f]{{64}}\b|\b[0-9a-z]{{25}}\b", "X", path)
        return Answer(f"{method} {general}", response.status, parsed)

    def ask(self, method: str, path: str, body: Json = None, **query: Json) -> Answer:
        """A request whose answer is compared."""
        self.answers.append(self.send(method, path, body, **query))
        return self.answers[-1]

    def get(self, path: str, **query: Json) -> Answer:
        return self.ask("GET", path, **query)

    def post(self, path: str, body: Json = None, **query: Json) -> Answer:
        return self.ask("POST", path, body, **query)

    def delete(self, path: str, **query: Json) -> Answer:
        return self.ask("DELETE", path, **query)

    def note(self, what: str, value: Json) -> None:
        """A fact that is compared like an answer."""
        self.answers.append(Answer(what, 200, value))

    def until(self, path: str, holds: Callable[[Json], object], **query: Json) -> Json:
        """Asks until the answer is as wanted. After a minute the last one has to do, and will differ."""
        deadline = time.monotonic() + 60
        while True:
            body = self.send("GET", path, **query).body
            if holds(body) or time.monotonic() > deadline:
                return body
            time.sleep(0.05)


def parse(media_type: str, data: bytes) -> Json:
    """JSON, lines of it, the names in an archive, or text."""
    if data[257:262] == b"ustar":
        with tarfile.open(fileobj=io.BytesIO(data)) as archive:
            return sorted(archive.getnames())
    if "json" not in media_type:
        return data.decode(errors="replace")
    values = [json.loads(line) for line in data.splitlines() if line.strip()]
    return values[0] if len(values) == 1 else values


def archive(**files: str) -> bytes:
    """A tar archive of these files."""
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as tar:
        for name, text in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(text.encode())
            tar.addfile(entry, io.BytesIO(text.encode()))
    return data.getvalue()
