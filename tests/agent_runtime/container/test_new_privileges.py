"""Setuid programs such as sudo work only where a container allows new privileges."""

import shutil
from pathlib import Path

import pytest
from lib.runtime.runtime_host import RuntimeHost

from pyswarm.deploy.lab.images import BUSYBOX
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = [pytest.mark.kernel, pytest.mark.asyncio(loop_scope="module"), pytest.mark.long]

_NO_PASSWORD = "root::0:0:root:/root:/bin/sh\nweb:x:1000:1000:web:/home/web:/bin/sh\n"


@pytest.fixture
def mounts(tmp_path: Path) -> list[types.Mount]:
    """Busybox as a set-user-id program, whose `su` is sudo's relative, and a root without a password."""
    tmp_path.chmod(0o755)
    shutil.copy(BUSYBOX, tmp_path / "busybox")
    (tmp_path / "busybox").chmod(0o4755)
    (tmp_path / "passwd").write_text(_NO_PASSWORD)
    binds = ((tmp_path, "/v"), (tmp_path / "passwd", "/etc/passwd"))
    return [types.Mount(type=types.BIND, source=str(source), target=target) for source, target in binds]


@pytest.mark.parametrize("allowed", [True, False])
async def test_a_user_becomes_root_only_where_it_is_allowed(
    shared_host: RuntimeHost, mounts: list[types.Mount], allowed: bool
) -> None:
    rights = "id -u; grep -E 'CapEff|Seccomp:|NoNewPrivs' /proc/self/status | cut -f 2"
    script = f'id -u; /v/busybox su -c "{rights}" 2>&1'
    code, lines = await shared_host.shell(script, mounts=mounts, user="web", new_privileges=allowed)
    if allowed:
        assert (code, lines) == (0, ["1000", "0", "00000000a80425fb", "0", "2"])
    else:
        assert code != 0
        assert "must be suid" in lines[-1]


async def test_an_exec_follows_the_same_rule(shared_host: RuntimeHost, mounts: list[types.Mount]) -> None:
    await shared_host.start("box", "sleep", "1000", mounts=mounts, user="web", new_privileges=True)
    code, out, _ = await shared_host.command("exec", "box", "/v/busybox", "su", "-c", "id -u")
    assert (code, out) == (0, b"0\n")
