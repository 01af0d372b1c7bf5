"""A deploy tells the managers which names it has joined."""

from pyswarm.cli.compose import parse_stack
from pyswarm.cli.library.stacks.request import StackRequest, deploy_of
from pyswarm.common.specs.content_policy import REFUSE_CHANGES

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
