"""Git repositories for builds, served on loopback: by HTTP behind a password, and by OpenSSH behind a key."""

import asyncio
import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from aiohttp import web
from lib.images.build_host import write_files

SSHD = shutil.which("sshd", path=f"{os.environ['PATH']}:/usr/sbin")
_NOBODY = 65534
_REPOSITORIES = """
git() { command git -c user.name=a -c user.email=a@b "$@"; }
for name in sub top; do git init -q -b main $name; git -C $name add .; git -C $name commit -qm a; done
git -C top update-index --add --cacheinfo 160000,$(git -C sub rev-parse HEAD),sub
git -C top commit -qm b
git -C top tag -am one v1
for name in sub top; do git clone -q --bare $name $name.git; git -C $name.git update-server-info; done
"""
# The account is in a file that this server alone sees. Only the test listens: `-i` serves one connection.
_SERVE = f"""mount --bind "$1/passwd" /etc/passwd
exec setpriv --reuid={_NOBODY} --regid={_NOBODY} --clear-groups "$0" -i -e -f /dev/null -h "$1/host" \
  -o StrictModes=no -o "AuthorizedKeysFile=$1/key.pub"
"""


def make_repositories(folder: Path) -> Path:
    """Make top.git, whose tag v1 has `file`, a Dockerfile, and sub.git with `inner` as the submodule `sub`."""
    modules = '[submodule "sub"]\npath = sub\nurl = ../sub.git\n'
    files = {"top/file": "top", "top/.gitmodules": modules, "top/Dockerfile": "FROM scratch\nCOPY . /"}
    write_files(folder, files | {"sub/inner": "inner"})
    subprocess.run(["sh", "-ec", _REPOSITORIES], cwd=folder, check=True)
    return folder


@asynccontextmanager
async def served_by_http(folder: Path, authorizations: set[str], elsewhere: str = "") -> AsyncIterator[str]:
    """Yield `127.0.0.1:PORT`. It wants one of `authorizations`; /moved/… leads to the same files `elsewhere`."""

    @web.middleware
    async def guard(request: web.Request, handler: Any) -> web.StreamResponse:
        if request.path.startswith("/moved/"):
            raise web.HTTPFound(f"http://{elsewhere}{request.path_qs.removeprefix('/moved')}")
        if request.headers.get("Authorization") not in authorizations:
            raise web.HTTPUnauthorized(headers={"WWW-Authenticate": 'Basic realm="tests"'})
        return await handler(request)

    application = web.Application(middlewares=[guard])
    application.router.add_static("/", folder)
    runner, listener = web.AppRunner(application), socket.create_server(("127.0.0.1", 0))
    await runner.setup()
    await web.SockSite(runner, listener).start()
    try:
        yield f"127.0.0.1:{listener.getsockname()[1]}"
    finally:
        await runner.cleanup()


@asynccontextmanager
async def served_by_ssh() -> AsyncIterator[tuple[str, Path]]:
    """Yield the address of a directory with the repositories, and the key that opens it."""
    assert SSHD is not None, "`make test-prerequisites` installs openssh-server"

    async def serve(listener: socket.socket, home: str, servers: list[asyncio.subprocess.Process]) -> None:
        while True:
            connection, _ = await asyncio.get_running_loop().sock_accept(listener)
            with connection:
                connection.setblocking(True)
                words = ("unshare", "--mount", "sh", "-ec", _SERVE, SSHD, home)
                servers.append(await asyncio.create_subprocess_exec(*words, stdin=connection, stdout=connection))

    with (
        tempfile.TemporaryDirectory(prefix="pyswarm-sshd-") as home,
        socket.create_server(("127.0.0.1", 0)) as server_socket,
    ):
        await asyncio.to_thread(_furnish, Path(home))
        server_socket.setblocking(False)
        servers: list[asyncio.subprocess.Process] = []
        serving = asyncio.create_task(serve(server_socket, home, servers))
        try:
            yield f"ssh://git@127.0.0.1:{server_socket.getsockname()[1]}{home}", Path(home, "key")
        finally:
            serving.cancel()
            await asyncio.wait([serving])
            for server in servers:
                await server.wait()


def _furnish(home: Path) -> None:
    make_repositories(home)
    (home / "passwd").write_text(f"git:*:{_NOBODY}:{_NOBODY}::{home}:/bin/sh\n")
    for name in ("host", "key"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", home / name], check=True)
    subprocess.run(["chown", "-R", f"{_NOBODY}:{_NOBODY}", home], check=True)
