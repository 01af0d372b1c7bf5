"""Print the planned or made changes of a stack. Commands that read no stack file import this, and not plan.py."""

import json
from collections.abc import Sequence

import click
from google.protobuf.json_format import MessageToDict

from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.library.stacks.releases import plan_warnings
from pyswarm.cli.records import StackChange
from pyswarm.cli.view.services.stack_changes import change_lines
from pyswarm.cli.view.services.stack_plan import plan_text
from pyswarm.proto.v1 import control_pb2 as pb


def echo_stack_plan(stack_plan: pb.StackPlan, *, format_: str = "") -> None:
    echo_warnings(plan_warnings(stack_plan))
    if format_ == "json":
        click.echo(json.dumps(MessageToDict(stack_plan, preserving_proto_field_name=True), ensure_ascii=False))
    else:
        click.echo(plan_text(stack_plan))


def echo_changes(changes: Sequence[StackChange]) -> None:
    for line in change_lines(changes):
        click.echo(line)
