"""Audit records as text."""

from datetime import UTC, datetime

from pyswarm.cli.view.cluster.audit import HEADER, record_lines
from pyswarm.common.audit_record import Operation, Record


def a_record(**fields) -> Record:
    defaults = {"number": 1, "time": datetime.now(UTC), "manager": "m1", "result": "ok", "action": "stack.deploy"}
    return Record(**defaults | fields)


def test_further_objects_of_a_write_follow_in_the_same_columns():
    first, second, third = record_lines(
        a_record(object="shop", also=(Operation("service.update", "shop_web", fields=("image", "env")),), omitted=3)
    )
    assert first.index("shop") == second.index("shop_web") == HEADER.index("OBJECT")
    assert second.split() == ["service.update", "shop_web", "(image,", "env)"]
    assert third.strip() == "and 3 more"


def test_no_text_of_a_caller_controls_the_terminal_or_forges_a_line():
    text = "\x1b[2J\n\r\x9b\u202e"
    also = (Operation(text, text, fields=(text,)),)
    record = a_record(user=text, source=text, action=text, object=text, reason=text, fields=(text,), also=also)
    assert [line.isprintable() for line in record_lines(record)] == [True, True]
