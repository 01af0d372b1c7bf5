"""A deployment while a command works on it: its record, its provider, and the callbacks to the user."""

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from typing import TypeVar

from pyswarm.deploy.machines import records
from pyswarm.deploy.machines.offers import offer_of, open_provider
from pyswarm.deploy.machines.port import Context, DeployError, Machine, Say
from pyswarm.deploy.machines.records import Record
from pyswarm.deploy.machines.shells import Done, Shell, run_script
from pyswarm.deploy.machines.steps.facts import Facts, facts_of
from pyswarm.proto.errors import SwarmError

T = TypeVar("T")
R = TypeVar("R")

AGAIN = "Fix that and run the same command again: it resumes."
_AT_ONCE = 8
"""Maximum concurrent logins. On a shared jump host, sshd rejects connections beyond ten."""


@dataclass(frozen=True)
class Manner:
    """A command's user interaction, timeout and clock."""

    say: Say
    confirm: Callable[[str], None]
    """Asks the question, and raises unless the answer is yes."""
    patience_seconds: float = 900.0
    """How long the command waits without progress before it gives up."""
    now: Callable[[], float] = time.monotonic
    pause: Callable[[float], None] = time.sleep


class Deployment:
    def __init__(self, record: Record, manner: Manner) -> None:
        self.record = record
        self.manner = manner
        self.say = manner.say
        self.name = record.wish.name
        self.folder = records.folder_of(self.name)
        self.offer = offer_of(record.provider)
        self.provider = open_provider(record.provider, Context(self.name, record.options, self.folder, manner.say))

    def save(self, record: Record) -> None:
        records.write(self.folder, record)
        self.record = record

    def note_cluster(self, cluster_id: str) -> None:
        if cluster_id != self.record.cluster_id:
            self.save(replace(self.record, cluster_id=cluster_id))

    def facts(self, machine: Machine) -> Facts:
        return look(self.provider.shell(machine), machine.id)


def look(shell: Shell, machine: str) -> Facts:
    return facts_of(succeeded(run_script(shell, "look"), f"{machine} cannot be looked at"))


def succeeded(done: Done, failure: str, *, remedy: str = AGAIN) -> str:
    """Return a command's output, or raise with its error message."""
    if done.status:
        raise DeployError(f"{failure}: {done.complaint.removeprefix('Error: ')}", remedy=remedy)
    return done.output


def on_each(things: Sequence[T], do: Callable[[T], R], *, at_once: int = _AT_ONCE) -> list[R]:
    """Run `do` for all items in parallel, and raise all failures together, so that the user can fix them in one go."""

    def tried(thing: T) -> R | SwarmError:
        try:
            return do(thing)
        except SwarmError as error:
            return error

    pool = ThreadPoolExecutor(at_once)
    try:
        outcomes = list(pool.map(tried, things))
    finally:
        # After Ctrl-C nothing more is begun.
        pool.shutdown(cancel_futures=True)
    if failures := [each for each in outcomes if isinstance(each, SwarmError)]:
        *first, last = failures
        raise DeployError("\n".join([*map(str, first), last.message]), remedy=last.remedy)
    return [each for each in outcomes if not isinstance(each, SwarmError)]
