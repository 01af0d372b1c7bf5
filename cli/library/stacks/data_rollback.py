"""Plan the rollback that also returns a stack's volumes to a restore point. It needs the user's consent."""

from collections.abc import Iterator

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.library.plans import Plan
from pyswarm.cli.library.stacks.releases import plan_warnings
from pyswarm.cli.records import StackResult
from pyswarm.cli.view.services.stack_plan import plan_text
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.values.human import ago, iso_time
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.releases import RestorePoint
from pyswarm.proto.v1 import control_pb2 as pb


class DataRollbackPlan(Plan, frozen=True, kw_only=True):
    """`version` is the release to return to. `effect` says which writes are set aside."""

    stack: str
    point: RestorePoint
    planned: pb.StackPlan

    @property
    def uncovered(self) -> list[Problem]:
        """The warnings that `apply` does not repeat."""
        return list(_uncovered(self.point))

    async def apply(self, client: ControlClient) -> StackResult:
        result = await client.releases.rollback(self.stack, to=self.version, with_data=True, point_id=self.point.id)
        notices.warn_each(result.warnings)
        return result


async def plan_data_rollback(client: ControlClient, stack: str, *, to: int = 0, point_id: str = "") -> DataRollbackPlan:
    """By default, return to the release that ran when the point `point_id`, or else the managers' choice, was taken."""
    planned = await client.releases.plan_rollback(stack, to=to, with_data=True, point_id=point_id)
    point = from_message(planned.restored_point, RestorePoint)
    volumes = ", ".join(dict.fromkeys(volume.name for volume in point.covered))
    return DataRollbackPlan(
        effect=f"Stack {stack} stops, and returns to release {to or point.release} and to its data of "
        f"{iso_time(point.taken_at)} ({ago(point.taken_at, SYSTEM_CLOCK.now())}). Everything written since to "
        f"{volumes} is set aside in saved copies.",
        details=tuple(plan_text(planned).splitlines()),
        warnings=(*_uncovered(point), *plan_warnings(planned)),
        is_risky=True,
        version=to,
        stack=stack,
        point=point,
        planned=planned,
    )


def _uncovered(point: RestorePoint) -> Iterator[Problem]:
    for volume in point.volumes:
        if volume.omission:
            yield Problem(
                f"{volume.name} keeps its present data, because the restore point lacks it: {volume.omission}"
            )
