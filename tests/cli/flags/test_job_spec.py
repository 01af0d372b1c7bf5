"""The Python client's job is the one that `service create` makes from the same values."""

import pytest

from pyswarm.cli.flags.service_spec import new_spec
from pyswarm.cli.library.services.job_spec import job_spec
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.states import RestartCondition


@pytest.mark.parametrize("entrypoint", [None, "", "sh -c 'a b'"])
@pytest.mark.parametrize("stack", ["", "shop"])
def test_a_job_equals_that_of_service_create(entrypoint: str | None, stack: str) -> None:
    networks, secrets = ["front", "name=back,alias=job"], ["key", "source=token,target=t"]
    flags = {
        "mode": "replicated-job",
        "restart_condition": RestartCondition.NONE,
        "entrypoint": entrypoint,
        "env": ["A=b=c"],
        "network": networks,
        "secret": secrets,
        "label": [f"{STACK_LABEL}={stack}"] if stack else [],
    }

    spec = job_spec(
        "job", "app", ["x"], entrypoint=entrypoint, env={"A": "b=c"}, networks=networks, secrets=secrets, stack=stack
    )

    assert spec == new_spec(name="job", image="app", args=["x"], flags=flags, environment={})
