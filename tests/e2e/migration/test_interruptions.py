"""Each command is killed with SIGKILL at each step, and then run again or followed by the opposite command.

The tests share one lab, and each continues where the one before it ended.
"""

from collections.abc import Iterator

import pytest
from lib.docker_migration.migration import DOCKER, PYSWARM, Migration, running_migration

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(3600)]

_SYSTEM_AFTER = {"switch": PYSWARM, "back": DOCKER}


@pytest.fixture(scope="module")
def migration() -> Iterator[Migration]:
    with running_migration() as migration:
        migration.form_cluster()
        yield migration


def test_switch_and_back_complete_although_they_are_killed_at_each_step(migration: Migration) -> None:
    objects = migration.docker_objects()

    for command, step in (("switch", "ApplyStack #1"), ("back", "RemoveVolume #1")):
        assert step in migration.kill_at_each_step(command)

        migration.check(shop=_SYSTEM_AFTER[command], notes=_SYSTEM_AFTER[command])
        assert objects.keys() <= migration.docker_objects().keys()


@pytest.mark.parametrize("stack", ["shop", "notes"])
@pytest.mark.parametrize(("command", "opposite"), [("switch", "back"), ("back", "switch")])
def test_the_opposite_command_undoes_one_that_was_killed_at_any_step(
    migration: Migration, command: str, opposite: str, stack: str
) -> None:
    migration.run(opposite)
    system = _SYSTEM_AFTER[opposite]
    steps = migration.site.folder / f"steps-{command}-{stack}"

    while step := migration.run_until_next_step(steps, command, stack):
        print(f"`{command}` was killed after: {step}")
        migration.run(opposite, stack)
        migration.check(shop=system, notes=system)

    assert steps.read_text()


def test_finish_that_is_killed_at_each_step_completes(migration: Migration) -> None:
    migration.run("switch")
    migration.check(shop=PYSWARM, notes=PYSWARM)
    arguments = ("--yes", "--archive=swarm.backup", "--key-file=swarm.key")

    steps = migration.kill_at_each_step("finish", *arguments)

    assert "root@w1: copy volume shop_data #1" in steps
    migration.check_finished(migration.run("finish", *arguments))


def test_no_secret_is_in_a_log_a_command_line_or_a_file(migration: Migration) -> None:
    migration.check_no_secret_leaked()
