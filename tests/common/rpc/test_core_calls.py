"""The workarounds for grpcio survive a release that changes its private parts. test_client.py tests their effect."""

from collections.abc import Callable
from types import SimpleNamespace

import pytest

from pyswarm.common.rpc import core_calls


@pytest.mark.parametrize("workaround", [core_calls.preserve_status, core_calls.release_call])
@pytest.mark.parametrize("attributes", [{}, {"_cython_call": object()}], ids=["no core", "another core"])
def test_a_call_of_an_unknown_form_is_left_alone_with_one_warning(
    workaround: Callable[[object], None], attributes: dict[str, object], caplog: pytest.LogCaptureFixture
) -> None:
    core_calls._warn_once.cache_clear()
    call = SimpleNamespace(cancel=lambda: True, **attributes)
    before = dict(vars(call))
    workaround(call)
    workaround(call)
    assert vars(call) == before
    assert caplog.text.count("workaround to this version of grpcio") == 1
