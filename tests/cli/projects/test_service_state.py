"""Telling the managers' rollback of a service from another command's change."""

from lib.specs.builders import a_service, a_service_spec, a_task
from msgspec.structs import replace

from pyswarm.common.rules.convergence.model import Observation
from pyswarm.common.rules.convergence.service_state import ServiceState, state_of, were_rolled_back
from pyswarm.proto.model.objects import UpdateStatus
from pyswarm.proto.model.states import TaskState, UpdateState


def state(update: UpdateState) -> ServiceState:
    previous = a_service_spec("web", image="registry.lab/web:0")
    service = replace(a_service("web"), update_status=UpdateStatus(update), previous_spec=previous)
    return state_of(Observation(service, 1, (a_task(state=TaskState.RUNNING),), assessed_at=1e9))


def test_only_the_rollback_of_an_update_that_was_under_way_counts():
    before = {"web": state(UpdateState.UPDATING), "db": state(UpdateState.COMPLETED)}
    after = dict.fromkeys(("web", "db", "new"), state(UpdateState.ROLLBACK_STARTED))
    assert were_rolled_back({"web"}, before=before, after=after)
    assert not were_rolled_back({"web", "db"}, before=before, after=after)
    assert not were_rolled_back({"new"}, before=before, after=after)
    assert not were_rolled_back({"web"}, before=before, after=before)
    assert not were_rolled_back({"web"}, before=before, after={})
