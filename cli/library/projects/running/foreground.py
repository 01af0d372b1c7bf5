"""Decide what `up --abort-on-container-exit` deploys, when it ends, and with which status (pure).

commands/compose/foreground.py carries it out. docs/contributing/decisions/compose-verbs.md gives the reasons.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.shared_namespaces import running_services
from pyswarm.cli.compose.deploy import has_restart_setting
from pyswarm.cli.compose.document import Scalar
from pyswarm.cli.compose.reader import did_you_mean
from pyswarm.cli.compose.trees import services_of, text_node, with_entries, with_services, without_keys
from pyswarm.cli.library.projects.selection import with_referenced
from pyswarm.cli.records import StackDeploy
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.health import HealthReason, ServiceHealth
from pyswarm.proto.model.spec import ServiceSpec

if TYPE_CHECKING:
    from pyswarm.cli.library.projects.running.exits import ContainerExit

_CANNOT_START: Final = (HealthReason.BLOCKED, HealthReason.UNSCHEDULABLE, HealthReason.NO_MATCHING_NODE)
_FAILS: Final = (HealthReason.KEEPS_EXITING, HealthReason.GIVEN_UP, HealthReason.JOB_FAILED)


class ForegroundOptions(Struct, frozen=True, kw_only=True):
    """The flags of `up` that have these names."""

    exit_code_from: str = ""
    abort_on_container_exit: bool = False
    abort_on_container_failure: bool = False
    attach: Sequence[str] = ()
    no_attach: Sequence[str] = ()
    attach_dependencies: bool = False
    no_color: bool = False
    no_log_prefix: bool = False
    timestamps: bool = False

    @property
    def is_enabled(self) -> bool:
        return bool(self.exit_code_from or self.abort_on_container_exit or self.abort_on_container_failure)


def attached_keys(project: Project, named: Sequence[str], options: ForegroundOptions, *, no_deps: bool) -> set[str]:
    """Return the services whose output is shown, and whose exits count. Raises NotFound, InvalidArgument."""
    services = services_of(project.tree)
    required = [options.exit_code_from] if options.exit_code_from else []
    for key in (*named, *required, *options.attach, *options.no_attach):
        if key not in services:
            remedy = did_you_mean(key, services) or "Check its name, and its profile if it has one."
            raise NotFound(f"no such service: {key}", remedy=remedy)
    started = set((named if no_deps else with_referenced(project, named)) or services)
    if absent := sorted({*required, *options.attach} - started):
        raise InvalidArgument(
            f"this command does not start {absent[0]}", remedy="Add it to the services that you name."
        )
    candidates = started if options.attach_dependencies else named or started
    keys = set(options.attach) or {key for key in candidates if services[key].flag("attach", default=True)}
    if keys := keys.difference(options.no_attach).union(required):
        return keys
    raise InvalidArgument("no service is attached, so no exit would end `up`", remedy="Name one with --attach.")


def without_retries(project: Project, exit_code_from: str) -> Project:
    """Keep the managers from repeating a failed test, and from rolling it back, which would run the previous tests.

    The other services keep their restart policy, since a change of it would replace their running tasks.
    """
    services, changed = services_of(project.tree), {}
    for key in set(running_services(project).values()):
        table, deploy, at = services[key].table, services[key].section("deploy"), services[key].location
        if key == exit_code_from and not has_restart_setting(services[key]):
            table = with_entries(table, {"restart": text_node("no", at)})
        if not deploy.text("mode").endswith("-job") and deploy.get("schedule") is None:
            update = without_keys(deploy.section("update_config").table, {"canary"})
            update = with_entries(update, {"failure_action": text_node("continue", at), "parallelism": Scalar("0", at)})
            table = with_entries(table, {"deploy": with_entries(deploy.table, {"update_config": update})})
        changed[key] = table
    return replace(project, tree=with_services(project.tree, changed))


def with_reruns(deploy: StackDeploy, ended: Sequence[ServiceSpec]) -> StackDeploy:
    """Run the deployed services that have `ended` again, also those that `--no-recreate` has left out of the deploy."""
    sent, names = {spec.name for spec in deploy.services}, {spec.name for spec in ended}
    return replace(
        deploy,
        services=[*deploy.services, *(spec for spec in ended if spec.name not in sent)],
        retained_services=deploy.retained_services - names,
        restarted_services=deploy.restarted_services | names,
    )


def aborts(exit: "ContainerExit", options: ForegroundOptions, *, steps: Collection[str]) -> bool:
    """`steps` are the keys of the services that others wait for to complete: their success begins the run."""
    is_expected = options.abort_on_container_failure or (exit.key in steps and exit.key != options.exit_code_from)
    return bool(exit.code) or not is_expected


def blocked_service(healths: Mapping[str, ServiceHealth], *, awaited: Collection[str]) -> str | None:
    """Return a service that keeps the run from starting. `awaited` are the dependencies of those that still wait."""
    failing = (name for name, health in healths.items() if name in awaited and health.reason in _FAILS)
    return next(failing, None) or next((name for name, h in healths.items() if h.reason in _CANNOT_START), None)


def final_status(exits: Sequence["ContainerExit"], cause: "ContainerExit | None", exit_code_from: str) -> int:
    """`cause` is the exit that has aborted the run. Raises FailedPrecondition if the tests gave no result."""
    if not exit_code_from:
        return cause.code if cause else 0
    own = [exit for exit in exits if exit.key == exit_code_from]
    finished = [exit for exit in own if not exit.was_stopped]
    code = next((exit.code for exit in finished or own if exit.code), 0)
    if code or finished:
        return code
    hint = f" If {cause.key} is meant to exit first, add --no-attach {cause.key}." if cause and not cause.code else ""
    raise FailedPrecondition(
        f"service {exit_code_from} did not run to its end" + (f", because {cause}" if cause else ""),
        remedy=f"See `pyswarm compose ps -a` and `pyswarm compose logs`.{hint}",
    )
