"""The differences that `stack plan` shows contain no secrets."""

from pyswarm.common.specs.differences import differences
from pyswarm.proto.model.spec import LogDriver, ServiceSpec, TaskSpec


def test_a_changed_splunk_token_is_named_but_not_shown() -> None:
    old, new = (
        ServiceSpec(task_template=TaskSpec(log_driver=LogDriver("splunk", {"splunk-token": text, "tag": text})))
        for text in ("one", "two")
    )
    assert differences(old, new) == (
        "task_template.log_driver.options: splunk-token changed",
        "task_template.log_driver.options: tag changed: one -> two",
    )


def test_text_keeps_its_case() -> None:
    old, new = (ServiceSpec(labels={"tier": value}) for value in ("DB", "db"))
    assert differences(old, new) == ("labels: tier changed: DB -> db",)
