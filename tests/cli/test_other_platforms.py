"""The CLI on macOS and Windows, as far as Linux can imitate them: see lib/windows/other_platforms.py."""

from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from lib.managers.user_cluster import user_cluster
from lib.windows.other_platforms import PLATFORMS, linux_only_dependencies, missing_names, run_on

from pyswarm.cli.main import cli
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import users_pb2, users_pb2_grpc

pytestmark = pytest.mark.long

NODE_LOCAL = (
    "init", "join --token SWMTKN-1-a-b 127.0.0.1:1", "leave", "doctor", "info", "login -u a -p b localhost:1",
    "logout localhost:1", "run localhost:1/a", "exec a b", "attach a", "cp a:/b c", "top a", "ps", "images",
    "pull localhost:1/a", "build .", "volume ls", "system df", "system prune -f", "network create a", "lab ls",
    "docker-certificate a",
)  # fmt: skip

STACK = """
services:
  web: {image: "localhost:1/web", secrets: [key], configs: [site], networks: [back], environment: {GREETING: grüß}}
secrets: {key: {file: Dockerfile}}
configs: {site: {file: Dockerfile}}
networks: {back: }
"""
THROUGH_A_CONTEXT = (
    "context ls", "context export --docker certs", "whoami", "info", "version", "ca", "raft status", "node ls",
    "node inspect self", "node update --label-add a=b self", "join-token worker", "update --task-history-limit 3",
    "stack config -c stack.yaml", "stack plan -c stack.yaml shop",
    "stack deploy --detach --with-registry-auth -c stack.yaml shop", "stack ls", "stack services shop", "stack ps shop",
    "service create --detach --name db localhost:1/db", "service update --detach --env-add A=b db",
    "service scale --detach db=2", "service rollback --detach db", "service ls", "service ps db",
    "service inspect --pretty db", "inspect db", "why db", "service rm db", "secret create s Dockerfile", "secret ls",
    "secret rm s", "config create c Dockerfile", "config inspect c", "config rm c", "network create -d overlay n",
    "network ls", "network inspect n", "network rm n", "events --since 1h --until 0s",
    "user create --role viewer --credentials ci", "user ls", "user rm ci", "audit",
    "backup --key-file backup.key backup", "stack rm shop",
)  # fmt: skip


def commands(command: click.Command = cli, *path: str) -> Iterator[tuple[list[str], click.Command]]:
    yield list(path), command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from commands(command.get_command(context, name), *path, name)


def required_arguments(command: click.Command) -> Iterator[str]:
    for parameter in (each for each in command.params if each.required):
        value = str(parameter.type.choices[0]) if isinstance(parameter.type, click.Choice) else "x"
        is_argument = isinstance(parameter, click.Argument)
        yield from [value] * max(1, parameter.nargs) if is_argument else (parameter.opts[0], value)


@pytest.fixture
def environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "Dockerfile").write_text("FROM scratch\n")
    return dict.fromkeys(("HOME", "APPDATA", "PATH"), str(tmp_path))


def test_the_imitation_removes_what_the_platforms_lack():
    assert {"pipe2", "memfd_create"} <= missing_names("os", "darwin")
    assert {"O_CLOEXEC", "geteuid"} <= missing_names("os", "win32") - missing_names("os", "darwin")
    assert "SIGHUP" in missing_names("signal", "win32")
    assert "AF_UNIX" in missing_names("socket", "win32")
    assert {"uvloop", "pysyncobj"} <= linux_only_dependencies()


@pytest.mark.parametrize("platform", PLATFORMS)
def test_without_a_context_help_works_and_no_command_crashes(platform: str, environment: dict[str, str]):
    helps = [[*path, "--help"] for path, _ in commands()]
    completion = ["_PYSWARM_COMPLETE=bash_complete", "COMP_WORDS=pyswarm service cr", "COMP_CWORD=2"]
    local = [line.split() for line in NODE_LOCAL]
    others = [
        [*path, *required_arguments(command)]
        for path, command in commands()
        # On macOS, `deploy` would really deploy.
        if not isinstance(command, click.Group) and (path[0], platform) != ("deploy", "darwin")
    ]
    lines = [*helps, completion, *local, *others]
    environment["PYSWARM_ROOT"] = str(Path("node").absolute())

    outcomes = dict(zip(map(" ".join, lines), run_on(platform, lines, environment), strict=True))

    assert {line: each.err for line, each in outcomes.items() if each.status < 0} == {}
    assert [words for words in helps if not outcomes[" ".join(words)].out.startswith("Usage:")] == []
    assert outcomes[" ".join(completion)].out == "plain,create\n"
    assert "complete -o nosort" in outcomes["completion bash"].out
    assert {line: outcomes[line] for line in NODE_LOCAL if "needs a Linux node" not in outcomes[line].err} == {}
    assert "no context is selected" in outcomes["service ls"].err
    assert not Path(environment["PYSWARM_ROOT"]).exists()


@pytest.mark.parametrize("platform", PLATFORMS)
def test_a_context_manages_a_cluster(platform: str, environment: dict[str, str], tmp_path: Path):
    (tmp_path / "stack.yaml").write_text(STACK)
    # As Docker Desktop sets it up.
    (tmp_path / ".docker").mkdir()
    (tmp_path / ".docker/config.json").write_text('{"credsStore": "desktop"}')
    helper = tmp_path / "docker-credential-desktop"
    helper.write_text("""#!/bin/sh\necho '{"Username": "me", "Secret": "sesame"}'\n""")
    helper.chmod(0o755)
    request = users_pb2.CreateUserRequest(spec=users_pb2.UserSpec(name="ada", role=UserRole.ADMIN))
    with user_cluster() as cluster:
        invitation = cluster.as_root(lambda channel: users_pb2_grpc.UsersStub(channel).CreateUser(request)).invitation
        enroll = f"context create prod --invitation {invitation} {cluster.leader.address}"
        lines = [enroll, "context use prod", *THROUGH_A_CONTEXT]
        outcomes = dict(zip(lines, run_on(platform, [line.split() for line in lines], environment), strict=True))

    assert {line: each.err for line, each in outcomes.items() if each.status} == {}
    assert "shop_web" in outcomes["service ls"].out
    assert "found no login" not in "".join(each.err for each in outcomes.values())
    assert (tmp_path / "backup").stat().st_size
