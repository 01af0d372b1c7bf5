"""A program that prints the result of `plan` or `up` writes no password into its log."""

from pyswarm.cli.library.projects.summary import ServiceSummary, Summary
from pyswarm.proto.model.spec import ContainerSpec, ServiceSpec, TaskSpec


def test_a_printed_plan_hides_passwords_and_its_spec_keeps_them() -> None:
    container = ContainerSpec("redis:7", args=("--requirepass", "planted"), env=("PW=planted",))
    spec = ServiceSpec(name="shop_db", task_template=TaskSpec(container_spec=container))

    summary = Summary("shop", (ServiceSummary("shop_db", "create", spec=spec), ServiceSummary("shop_old", "remove")))

    assert "planted" not in str(summary)
    assert "PW=(hidden)" in str(summary)
    assert summary.services[0].spec == spec
