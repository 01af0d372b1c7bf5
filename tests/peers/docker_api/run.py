"""Docker's real clients against our engine, compared with what Debian's dockerd answered to the same commands.

    python tests/peers/docker_api/run.py [--short] [--client 29] [--way tls] [SCENARIO ...]
    python tests/peers/docker_api/run.py --record [SCENARIO ...]        after a scenario has changed

Each of scenarios/ is played with each client that it is for, over the unix socket and over TLS, on a host of its own.
Each of tools/ runs a program of Docker's ecosystem, or replays its requests; they share one host and its unix socket.
recorded/ has dockerd's answers, differences.py where ours are others on purpose. Needs root.
"""

import argparse
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

import clients
import transcript
from differences import DIFFERENCES
from play import HERE, TOOLS_CLIENT, WAYS, Player, Scenario, player

Turn = tuple[list[Scenario], str, str]
"""The scenarios that are played on one host, with a client and a way."""


def record(scenarios: list[Scenario]) -> bool:
    """Record scenarios that share a host, and so have the same clients."""
    recordings: dict[str, transcript.Recording] = {scenario.name: {} for scenario in scenarios}
    for client in scenarios[0].clients:
        with player(client, "unix", on_dockerd=scenarios[0].is_for_dockerd, for_tools=scenarios[0].is_tool) as play:
            for scenario in scenarios:
                recordings[scenario.name][client] = play(scenario)
    outcomes = [_save(scenario, recordings[scenario.name]) for scenario in scenarios]
    return all(outcomes)


def _save(scenario: Scenario, recording: transcript.Recording) -> bool:
    text = transcript.to_text(scenario.commands, recording)
    scenario.recording.write_text(text)
    # Other scenarios provoke errors, but every command of a tool's must succeed.
    if "| waited in vain" in text or (scenario.is_tool and "\n= " in text):
        print(f"{scenario.name}: something has not happened on dockerd either, and would prove nothing", flush=True)
        return False
    print(f"{scenario.name}: {len(scenario.commands)} commands recorded with {', '.join(recording)}", flush=True)
    return True


def check(turn: Turn) -> bool:
    scenarios, client, way = turn
    with player(client, way, for_tools=scenarios[0].is_tool) as play:
        outcomes = [_compare(scenario, client, way, play) for scenario in scenarios]
    return all(outcomes)


def _compare(scenario: Scenario, client: str, way: str, play: Player) -> bool:
    commands, recording = transcript.from_text(scenario.recording.read_text())
    if commands != scenario.commands:
        print(f"{scenario.name} has changed since it was recorded: run this with --record {scenario.name}")
        return False
    began = time.monotonic()
    listed = [each for each in DIFFERENCES if each.client in ("", client)]
    compared = map(partial(transcript.unexplained, differences=listed), commands, recording[client], play(scenario))
    problems = {number: lines for number, lines in enumerate(compared) if lines}
    agree = f"{len(commands) - len(problems)} of {len(commands)} agree, {time.monotonic() - began:.0f} s"
    print(f"{scenario.name}, {client}, {way}: {agree}\n{transcript.report(commands, problems)}", end="", flush=True)
    return not problems


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("scenarios", nargs="*", metavar="SCENARIO")
    options.add_argument("--record", action="store_true", help="play on dockerd, and keep its answers")
    options.add_argument("--short", action="store_true", help="each scenario once, and only the quickest tools")
    options.add_argument("--client", choices=list(clients.PROGRAMS))
    options.add_argument("--way", choices=WAYS)
    options.add_argument("--jobs", type=int, default=3, help="hosts at a time (3)")
    chosen = options.parse_args()
    if os.geteuid() != 0:
        raise SystemExit("needs root: the lab makes namespaces, mounts and cgroups")
    there = [name for name in clients.install() if chosen.client in (None, name)]
    paths = [*sorted((HERE / "scenarios").glob("*.sh")), *sorted(clients.TOOLS.glob("*.sh"))]
    known = {path.stem: Scenario.read(path) for path in paths}
    if unknown := set(chosen.scenarios) - set(known):
        options.error(f"no such scenario: {', '.join(sorted(unknown))}; there are {', '.join(known)}")
    wanted = [known[name] for name in chosen.scenarios] or [
        scenario for scenario in known.values() if scenario.is_short or not chosen.short
    ]
    scenarios = [scenario for scenario in wanted if not scenario.is_tool]
    tools = [scenario for scenario in wanted if scenario.is_tool and TOOLS_CLIENT in there and chosen.way != "tls"]
    installed = clients.install_tools(need for tool in tools for need in tool.needs)
    tools = [tool for tool in tools if installed.issuperset(tool.needs)]
    if chosen.record and len(there) < len(clients.PROGRAMS):
        options.error("a recording is made with all clients")
    # The tools take longest, so they start first.
    turns: list[Turn] = [(tools, TOOLS_CLIENT, "unix")] if tools else []
    for number, scenario in enumerate(scenarios):
        ways = [chosen.way] if chosen.way else WAYS
        every = [([scenario], client, way) for client in scenario.clients if client in there for way in ways]
        turns += [every[number % len(every)]] if chosen.short and every else every
    groups = [group for group in (tools, *([scenario] for scenario in scenarios)) if group]
    with ThreadPoolExecutor(chosen.jobs) as pool:
        outcomes = list(pool.map(record, groups) if chosen.record else pool.map(check, turns))
    sys.exit(not all(outcomes))


if __name__ == "__main__":
    main()
