"""What the user of a Compose project does with `up` and `down`. These run only in plans whose storage is `project`."""

from collections.abc import Mapping
from typing import Any

from lib.applications.postgres import DATA
from lib.lifecycle import actions, outages, route_actions
from lib.lifecycle.actions import Turn
from lib.lifecycle.ledger import Ledger
from lib.lifecycle.project import FIRST_ORIGIN, MERGED_FILE, ORIGIN_FILE
from lib.lifecycle.site import DATABASE, STACK, WEB, Site
from lib.lifecycle.terminal import Outcome, Violation
from lib.lifecycle.world import PREVIEW

_PREVIEW_ROW = 10**9

_BROKEN_VERSIONS: tuple[Mapping[str, Any], ...] = (
    {"files": {"app/start.sh": "echo cannot start; exit 3\n"}},
    {"changes": {"proxy": {"entrypoint": ["true"]}}},
    {"files": {"Dockerfile": "FROM scratch\nCOPY missing /\n"}},
    {"changes": {"web": {"entrypoint": ["/missing"]}}},
    {"changes": {"web": {"healthcheck": {"test": "false", "interval": "1s", "retries": 1}}}},
    {"changes": {"web": {"environment": {"FAULT": "import"}}}},
    {"changes": {"proxy": {"environment": {"LISTEN": "127.0.0.1:8000"}, "update_config": {"failure_action": "pause"}}}},
    {"changes": {"web": {"environment": {"FAULT": "worker"}}}},
)

_OTHER_DATA: tuple[Mapping[str, str], ...] = (
    {},
    {ORIGIN_FILE: "another checkout"},
    {ORIGIN_FILE: "a developer's database", "pg/PG_VERSION": "9", "pg/global/pg_control": "other"},
    {"main.py": "print()", "requirements.txt": ""},
)


def up_unchanged(turn: Turn) -> Outcome:
    """Reboots, moves and lost nodes since the last `up` are no reason to restart anything."""
    world = turn.world
    _deploy_if_different(turn)
    specs = world.specs()
    running = {task.id for service in (DATABASE, WEB) for task in world.cluster.running(service)}
    outcome = _deploy(turn)
    tasks = [task for service in (DATABASE, WEB) for task in world.cluster.replicas(service) if task.id in running]
    # A task with an error was ended by the fault of an earlier step.
    stopped = [task.name for task in tasks if task.desired != "Running" and not task.error]
    if stopped or world.specs() != specs:
        raise Violation(f"an unchanged `up` has changed the services; stopped tasks: {stopped}")
    return outcome


def up_edited(turn: Turn) -> Outcome:
    _edit(turn)
    return _up(turn)


def up_broken(turn: Turn) -> None:
    """The broken version comes with good edits, which must be undone too."""
    _fail_to_deploy(turn, is_interrupted=False)


def up_interrupted(turn: Turn) -> Outcome | None:
    """The command is killed at any point, and then run again."""
    if turn.random.random() < 0.35:
        _fail_to_deploy(turn, is_interrupted=True)
        return None
    _edit(turn)
    _interrupt_up(turn)
    return _up(turn)


def up_and_roll_back(turn: Turn) -> Outcome:
    """An unchanged, failed or interrupted `up` does not change the version to which the rollback returns."""
    _deploy_if_different(turn)
    previous = _version_in_files(turn)
    _edit(turn)
    if turn.random.random() < 0.3:
        _interrupt_up(turn)
    _up(turn)
    turn.random.choice((up_unchanged, up_broken, outages.do_nothing))(turn)
    if (outcome := turn.attempt("stack", "rollback", "-q", STACK)).is_plain_success:
        _check_version(turn, previous)
    return outcome


def down_and_up(turn: Turn) -> Outcome:
    if not (removal := turn.attempt("down", *turn.random.choice(((), ("--rmi=local",))))).has_succeeded:
        return removal
    choices = (outages.do_nothing, actions.back_up, outages.move_volume, outages.reboot_database_host, _replace_data)
    turn.random.choice(choices)(turn)
    return _up(turn)


def up_with_other_data(turn: Turn) -> Outcome:
    """Another checkout has other data in `./data`, or none. No flag lets it replace the volume's."""
    _replace_data(turn)
    if turn.random.random() < 0.3:
        turn.attempt("down")
    turn.world.checkout.settings += turn.random.randint(0, 1)
    return _up(turn, *turn.random.choice(((), ("--upload-data",), ("--yes",), ("--empty-data",))))


def preview(turn: Turn) -> Outcome:
    """A preview starts without rows, also without those of the preview before it, and never touches the shop's."""
    world = turn.world
    _deploy(turn, f"--name={PREVIEW}", "--empty-data")
    site = Site(world.route_client, Ledger(), domain=f"{PREVIEW}.test")
    world.cluster.until(lambda: site.rows() is not None, "the preview to answer", 30)
    if world.admin_route.options:
        route_actions.check_password(world, domain=f"{PREVIEW}.test")
    if rows := site.rows():
        raise Violation(f"a new preview has {len(rows)} rows")
    world.cluster.until(lambda: site.add(_PREVIEW_ROW), "the preview to store a row", 30)
    if _PREVIEW_ROW in (world.site.rows() or ()):
        raise Violation("the shop has the preview's row")
    options = turn.random.choice(((), ("--rmi=local",), (f"--file={world.checkout.compose_file}",)))
    return turn.attempt("down", f"--name={PREVIEW}", "--volumes", *options)


def _edit(turn: Turn) -> None:
    """Edit the built source, the shipped file of one service, or all three."""
    source, page, settings = turn.random.choice(((1, 0, 0), (1, 0, 0), (0, 1, 0), (0, 0, 1), (1, 1, 1)))
    turn.world.version += source
    turn.world.checkout.page += page
    turn.world.checkout.settings += settings


def _replace_data(turn: Turn) -> None:
    files = turn.random.choice(_OTHER_DATA)
    turn.world.terminal.note(f"./data now has {list(files)}")
    turn.world.checkout.replace_data(files)


def _up(turn: Turn, *options: str) -> Outcome:
    outcome = _deploy(turn, *options)
    turn.world.check_success(outcome)
    _check_version(turn, _version_in_files(turn))
    return outcome


def _deploy(turn: Turn, *options: str) -> Outcome:
    """The step began with a working site and two usable workers, so a good version has no reason to fail."""
    outcome = turn.world.deploy(turn.actor, *options)
    if not outcome.has_succeeded:
        raise Violation(f"`pyswarm {' '.join(outcome.arguments)}` failed: {outcome.stderr.strip()}")
    return outcome


def _interrupt_up(turn: Turn, **version: Any) -> None:
    with turn.world.terminal.interrupting_after(turn.random.uniform(0.1, 2)):
        turn.world.deploy(turn.actor, **version)


def _deploy_if_different(turn: Turn) -> None:
    """Other commands may have changed the services since the last `up`."""
    world = turn.world
    if world.last_up != (world.version, world.checkout.page, world.checkout.settings, world.specs()):
        _up(turn)


def _fail_to_deploy(turn: Turn, *, is_interrupted: bool) -> None:
    _deploy_if_different(turn)
    world, previous, broken = turn.world, _version_in_files(turn), turn.random.choice(_BROKEN_VERSIONS)
    versions, specs = (world.version, world.checkout.page, world.checkout.settings), world.specs()
    _edit(turn)
    if is_interrupted:
        _interrupt_up(turn, **broken)
    if world.deploy(turn.actor, **broken).has_succeeded:
        raise Violation("a broken version was deployed with success")
    if world.specs() != specs:
        raise Violation("after a failed `up` and its first remedy, the services do not have their previous specs")
    _check_version(turn, previous)
    world.version, world.checkout.page, world.checkout.settings = versions


def _version_in_files(turn: Turn) -> tuple[str, str]:
    """Return what `web` and `db` show when they run the folder's version."""
    world = turn.world
    return f"v{world.version} page-{world.checkout.page} ", f"settings-{world.checkout.settings}"


def _check_version(turn: Turn, version: tuple[str, str]) -> None:
    world, (identity, settings) = turn.world, version
    world.check_identity(identity)
    world.database_host()
    files = ("/db.conf", f"{DATA}/{MERGED_FILE}", f"{DATA}/{ORIGIN_FILE}")
    text = world.terminal.require("service", "exec", DATABASE, "cat", *files)
    if text != (expected := 2 * settings + FIRST_ORIGIN):
        raise Violation(f"the database's files have {text!r} instead of {expected!r}")
