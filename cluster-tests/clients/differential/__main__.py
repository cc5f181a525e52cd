"""Sends the same requests to dockerd and to rnd, and compares their answers.

Each daemon is new, in a network namespace of its own, and has the image `busybox`. The seed chooses names, values, combinations of
fields and each case's version of the API. Fails on a difference that known.txt does not explain.
"""

import argparse
import re
import sys
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import containers
import difference
import objects
import swarm
from case import CASES, Case
from session import Answer, Session

SUBJECTS = (containers, objects, swarm)


def known() -> list[re.Pattern[str]]:
    """The places in known.txt. `*` stands for any text, `{a,b}` for one of these."""
    patterns = []
    for line in (Path(__file__).parent / "known.txt").read_text().splitlines():
        if line and not line.startswith("#"):
            pattern = re.escape(line).replace(r"\*", ".*").replace(r"\{", "(").replace(r"\}", ")").replace(",", "|")
            patterns.append(re.compile(pattern))
    return patterns


def run(case: Case, socket: str, version: str, seed: int) -> list[Answer]:
    session = Session(socket, version, f"{seed} {case.name}")
    try:
        case.run(session)
    except (LookupError, TypeError, OSError) as error:
        session.note("the case ends early", repr(error))
    return session.answers


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dockerd", help="its socket")
    parser.add_argument("rnd", help="its socket")
    parser.add_argument("only", nargs="?", default="", help="a regular expression for the names of cases")
    parser.add_argument("--seed", type=int, default=0)
    args = parser.parse_args()

    newest = int(Session(args.dockerd, "1.44", "").send("GET", "/version").body["ApiVersion"].removeprefix("1."))
    explained = known()
    found: dict[str, list[tuple[str, difference.Difference]]] = defaultdict(list)
    cases = [case for case in CASES if re.search(args.only, case.name)]
    compared = 0
    with ThreadPoolExecutor(2) as pool:
        for case in cases:
            version = f"1.{Random(f'{args.seed} {case.name}').choice([41, 43, 44, newest, newest])}"
            runs = [pool.submit(run, case, socket, version, args.seed) for socket in (args.dockerd, args.rnd)]
            for theirs, ours in zip(runs[0].result(), runs[1].result()):
                compared += 1
                if theirs.request != ours.request:
                    place = f"{theirs.request} becomes {ours.request}"
                    found[place].append((case.name, difference.Difference(place, theirs.body, ours.body)))
                    break
                for one in difference.of_answers(theirs, ours):
                    if not any(pattern.fullmatch(f"{one.place}{end}") for pattern in explained for end in ("", f" in {case.name}")):
                        found[one.place].append((f"{case.name} ({version})", one))
                # What follows would only differ for the same cause.
                if theirs.request.endswith("/create") and (theirs.status < 400) != (ours.status < 400):
                    break

    for place, instances in sorted(found.items()):
        print(f"{place}: {len(instances)} times")
        for name, one in {str(one.theirs): (name, one) for name, one in instances[: 20 if " is " in place else 2]}.values():
            print(f"    {name}: dockerd {one.theirs!r:.200}, rnd {one.ours!r:.200}")
    print(f"seed {args.seed}: {len(cases)} cases, {compared} answers compared, {len(found)} places differ without a known reason")
    return bool(found) or not compared


if __name__ == "__main__":
    sys.exit(main())
