"""What a user's session checks with the manager before it serves a request."""

from collections.abc import AsyncIterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from pyswarm.engine.users import session
from pyswarm.engine.users.permissions import RoleTooLow
from pyswarm.engine.users.user_node import UserNode
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.users import UserRole, UserSpec
from pyswarm.proto.paths import NodePaths


def session_of(role: UserRole) -> Any:
    opened = session._Session(Mock(), Mock(), UserSpec("user", role))
    opened._users, opened._record = AsyncMock(), AsyncMock()
    return opened


@pytest.mark.parametrize(
    ("role", "pattern", "is_served", "is_recorded", "is_checked"),
    [
        (UserRole.VIEWER, "GET /services", True, False, False),
        (UserRole.VIEWER, "POST /services/create", False, True, False),
        (UserRole.OPERATOR, "POST /networks/create", True, False, False),
        (UserRole.ADMIN, "POST /networks/create", True, True, False),
        (UserRole.ADMIN, "GET /containers/json", True, False, True),
    ],
)
async def test_a_request_that_no_manager_sees_is_recorded_or_checked(role, pattern, is_served, is_recorded, is_checked):
    opened, route = session_of(role), Mock(pattern=pattern, handler=AsyncMock())
    with nullcontext() if is_served else pytest.raises(RoleTooLow):
        await opened.dispatch(route, Mock())
    assert (route.handler.called, opened._record.called, opened._users.WhoAmI.called) == (
        is_served,
        is_recorded,
        is_checked,
    )


async def test_a_pipelined_request_is_not_served_after_the_session_has_ended() -> None:
    opened = session_of(UserRole.ADMIN)
    opened._has_ended = True
    with pytest.raises(session.ClientDisconnected):
        await opened.dispatch(Mock(pattern="GET /services", handler=AsyncMock()), Mock())


async def test_a_manager_that_does_not_answer_identifies_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    async def no_responses() -> AsyncIterator[Any]:
        for response in ():
            yield response

    monkeypatch.setattr(session, "manager", nullcontext)
    with pytest.raises(Unavailable, match="did not identify"):
        await session._authenticate(Mock(), no_responses())


@pytest.mark.parametrize("role", [UserRole.OPERATOR, UserRole.ADMIN])
async def test_only_an_admin_shares_roots_execs(tmp_path: Path, role: UserRole) -> None:
    root = Mock(paths=NodePaths(tmp_path))
    assert (UserNode(root, Mock(), UserSpec("user", role)).execs is root.execs) == (role is UserRole.ADMIN)
