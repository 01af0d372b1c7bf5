"""What `up` prints: its plan, the progress of its builds and its release, and its result."""

import click

from pyswarm.cli.client.builds.remote_build import RemoteBuildResult
from pyswarm.cli.commands.following import TerminalProgress, echo_route_lines
from pyswarm.cli.library.projects.images import RunBuild
from pyswarm.cli.library.projects.summary_output import summary_text
from pyswarm.cli.library.up.plan import ProjectPlan
from pyswarm.cli.library.up.progress import UpProgress
from pyswarm.cli.library.up.result import Rehearsal, UpResult
from pyswarm.cli.progress.build_display import show_build
from pyswarm.cli.view.services.routes import RouteOverview
from pyswarm.common.printable import escape_line


class UpDisplay(TerminalProgress, UpProgress):
    def __init__(self, *, quiet: bool) -> None:
        super().__init__(quiet=quiet)
        self._shown_plan: str | None = None

    def planned(self, plan: ProjectPlan) -> None:
        """Print the plan, unless it reads as it did before a question."""
        text = summary_text(plan.summary)
        if text == self._shown_plan:
            return

        self._shown_plan = text
        click.echo(text)
        if (copy := plan.deploy.copy) is not None:
            click.echo(escape_line(f"The stack is isolated, and runs on a copy of the data of stack {copy.source}."))

    async def build(self, name: str, run: RunBuild, *, ships_files: bool) -> RemoteBuildResult:
        return await show_build("quiet" if ships_files or self.is_quiet else "auto", name, run)

    def routes(self, overview: RouteOverview) -> None:
        """`echo_result` prints them, after the ports."""


def echo_result(result: UpResult) -> None:
    """Print the state of a stack that was deployed, and its URLs."""
    if result.rehearsal is not None:
        _echo_rehearsal(result, result.rehearsal)
        return
    if result.error is not None or result.status in ("planned", "exited"):
        return

    if result.status != "unchanged":
        click.echo(f"Stack {result.summary.stack} is {_state_text(result)}.")
    for endpoint in result.endpoints:
        if result.routes is None or not endpoint.is_route:
            click.echo(escape_line(str(endpoint)))
    if result.routes is not None:
        echo_route_lines(result.routes, quiet=False)
    if result.public_address:
        click.echo(f"The cluster's public address is {result.public_address}.")


def _echo_rehearsal(result: UpResult, rehearsal: Rehearsal) -> None:
    steps = [f"{step.service} took {step.seconds:.1f} s" for step in rehearsal.steps]
    outcome = "was up" if result.error is None else "failed"
    times = [f"Copying the data took {rehearsal.copy_seconds:.1f} s", *steps]
    click.echo(escape_line(f"{', '.join(times)}, and the release {outcome} after {rehearsal.release_seconds:.1f} s."))
    if result.error is None:
        click.echo(f"The rehearsal has succeeded. Stack {result.summary.stack} was not changed.")


def _state_text(result: UpResult) -> str:
    if result.status == "submitted":
        return "being deployed"
    return "deployed, but not all its services work" if result.failing_services else "up"
