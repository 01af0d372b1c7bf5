"""The text of a stack's plan."""

import pytest

from pyswarm.cli.view.services.stack_plan import plan_text
from pyswarm.proto.v1 import control_pb2 as pb


@pytest.mark.parametrize("services", [[], [{"change": {"name": "shop_web", "action": "updated"}, "kept": 1}]])
def test_the_plan_of_a_rollback_with_data_does_not_promise_that_tasks_stay(services):
    others = [{"kind": "service", "name": "shop_db", "action": "unchanged"}]
    text = plan_text(pb.StackPlan(others=others, services=services, restored_point={"id": "p1"}))
    assert text.endswith("All tasks would stop, and start again on the restored data. Nothing has been done.")
    assert ("keeps 1 task" in text, "leave as it is" in text) == (False, False)
