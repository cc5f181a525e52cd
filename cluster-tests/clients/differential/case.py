"""The list of cases, and bodies that have one field set."""

import copy
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from session import Json, Session


@dataclass(frozen=True)
class Case:
    name: str
    run: Callable[[Session], None]


CASES: list[Case] = []

# Values by the path of their field, such as `HostConfig.Memory`. A `range` leaves the number to the seed.
Fields = dict[str, list[Json]]


def case(run: Callable[[Session], None]) -> None:
    """Adds a function as a case."""
    CASES.append(Case(run.__name__, run))


def for_each(fields: Fields) -> Callable[[Callable[[Session, Json], None]], None]:
    """Adds a case for each value of each field. The function gets a body that has only this field."""

    def add(run: Callable[[Session, Json], None]) -> None:
        def with_field(path: str, value: Json, session: Session) -> None:
            run(session, body(session, path, value))

        for path, values in fields.items():
            for number, value in enumerate(values):
                CASES.append(Case(f"{run.__name__} {path} {number}", partial(with_field, path, value)))

    return add


def body(session: Session, path: str, value: Json) -> Json:
    if isinstance(value, range):
        value = session.random.choice(value)
    for name in reversed(path.split(".") if path else []):
        value = {name: value}
    return copy.deepcopy(value)


def merged(base: Json, more: Json) -> Json:
    if not (isinstance(base, dict) and isinstance(more, dict)):
        return more
    return base | {name: merged(base.get(name), value) for name, value in more.items()}
