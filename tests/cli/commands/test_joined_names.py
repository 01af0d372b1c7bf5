"""A deploy tells the managers which names it has joined, unless they are too old to check them."""

from lib.specs.builders import a_service_spec

from pyswarm.cli.client.control import _send_deploy
from pyswarm.cli.commands.stacks.request import StackRequest, deploy_of
from pyswarm.cli.compose import parse_stack
from pyswarm.cli.records import StackDeploy
from pyswarm.common.specs.content_policy import REFUSE_CHANGES
from pyswarm.proto.errors import InvalidArgument, Reason
from pyswarm.proto.v1 import control_pb2 as pb

FILE = """
services:
  app: {image: r/app, networks: [bar_net], volumes: ["bar_data:/a", "plain:/b", "named:/c", "foo_bar_old:/d"]}
networks: {bar_net: }
volumes: {bar_data: , plain: , named: {name: foo_bar_named}, foo_bar_old: {external: true}}
"""


def test_names_that_the_file_spells_out_or_that_cannot_collide_are_left_out() -> None:
    parsed = parse_stack([("stack.yaml", FILE)], stack="foo", environment={})
    request = StackRequest("foo", parsed, (), (), "", is_from_manifests=False)
    deploy = deploy_of(request, parsed.services, networks=parsed.networks, rows=(), policy=REFUSE_CHANGES, prune=False)
    assert deploy.joined_names == {"foo_bar_data", "foo_bar_net"}


async def test_an_older_manager_gets_the_deploy_without_them() -> None:
    async def older_manager(request: pb.ApplyStackRequest, timeout: float) -> str:
        if request.joined_names:
            raise InvalidArgument("unknown field", reason=Reason.UNKNOWN_FIELD)
        return request.name

    deploy = StackDeploy("foo", [a_service_spec("foo_app")], joined_names=frozenset({"foo_bar_data"}))
    assert await _send_deploy(older_manager, deploy) == "foo"
