"""No daemon can leave a stream open by leaving a loop.

A call on one of `common/rpc`'s channels ends when its last reference is dropped. A loop drops its reference however it
is left. A variable does not, if the traceback of an exception keeps its frame.
"""

import ast
from collections.abc import Iterator

import pytest
from lib.managers.streaming_methods import streaming_methods
from lib.soak.streams import docker_calls, grpc_calls
from lib.source_checks.source import calls, dotted, nodes_of, product_files

DAEMONS = [file for file in product_files() if file.parts[0] in ("engine", "manager", "worker", "agent_runtime")]


@pytest.mark.long
def test_channels_are_opened_in_one_place() -> None:
    opening = {
        str(file)
        for file in product_files()
        for name, _ in calls(file)
        if name.rpartition(".")[2] in ("insecure_channel", "secure_channel")
    }
    # The channel to a BuildKit client lasts only as long as that client's session.
    assert opening == {"common/rpc/client.py", "engine/buildkit/grpc_bridge.py"}


def uncancelled_streams(nodes: tuple[ast.AST, ...]) -> Iterator[int]:
    """Yield the lines that store a stream in a variable whose `cancel` the module never uses."""
    streaming = {method.name for method in streaming_methods().values() if method.server_streaming}
    cancelled = {dotted(node.value) for node in nodes if isinstance(node, ast.Attribute) and node.attr == "cancel"}
    for node in nodes:
        if not isinstance(node, ast.Assign | ast.AnnAssign) or not isinstance(value := node.value, ast.Call):
            continue
        if dotted(value.func) == "aiter" and isinstance(value.args[0], ast.Call):
            value = value.args[0]
        target = node.targets[0] if isinstance(node, ast.Assign) else node.target
        if isinstance(value.func, ast.Attribute) and value.func.attr in streaming and dotted(target) not in cancelled:
            yield node.lineno


@pytest.mark.long
def test_a_stream_in_a_variable_is_cancelled() -> None:
    assert [f"{file}:{line}" for file in DAEMONS for line in uncancelled_streams(nodes_of(file))] == []


@pytest.mark.parametrize(
    ("source", "lines"),
    [
        ("call = stub.ReadLogs(request)", [1]),
        ("records = aiter(Stub(channel).ReadLogs(request))", [1]),
        ("call = stub.ReadLogs(request)\nstack.callback(call.cancel)", []),
        ("version = stub.GetVersion(request)", []),
    ],
)
def test_the_check_finds_a_stream_that_is_not_cancelled(source: str, lines: list[int]) -> None:
    assert list(uncancelled_streams(tuple(ast.walk(ast.parse(source))))) == lines


def test_the_soak_abandons_every_streaming_method() -> None:
    """Add a recipe to tests/lib/soak/streams/grpc_calls.py for a new one."""
    abandoned = {name.partition(" ")[0] for name in grpc_calls.RECIPES}
    assert abandoned | grpc_calls.EXCEPTIONS.keys() == streaming_methods().keys()
    assert abandoned.isdisjoint(grpc_calls.EXCEPTIONS)


@pytest.mark.long
def test_the_soak_abandons_every_streaming_route_of_the_docker_api() -> None:
    """Add a recipe to tests/lib/soak/streams/docker_calls.py for a new one."""
    assert {" ".join(name.split()[:2]) for name in docker_calls.RECIPES} == docker_calls.streaming_routes()


def _yields(node: ast.AST) -> bool:
    children = [child for child in ast.iter_child_nodes(node) if not isinstance(child, ast.AsyncFunctionDef)]
    return isinstance(node, ast.Yield) or any(map(_yields, children))


@pytest.mark.long
def test_no_generator_yields_inside_a_task_group_or_a_timeout() -> None:
    """Either would cancel the generator's reader, and a task group turns the reader's leaving into an error."""
    scopes = ("TaskGroup", "unwrapping_task_group", "timeout", "timeout_at")
    assert [
        f"{file}:{block.lineno}"
        for file in DAEMONS
        for function in nodes_of(file)
        if isinstance(function, ast.AsyncFunctionDef)
        and "asynccontextmanager" not in map(dotted, function.decorator_list)
        for block in ast.walk(function)
        if isinstance(block, ast.AsyncWith)
        and any(dotted(getattr(item.context_expr, "func", item)).rpartition(".")[2] in scopes for item in block.items)
        and _yields(block)
    ] == []
