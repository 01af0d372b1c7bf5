"""Connect the standard streams to the job of `compose run`. library/waits/one_off.py waits for it and removes it."""

from contextlib import nullcontext

import click

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.relay import connect_relay
from pyswarm.cli.client.tasks.terminal import raw_terminal, terminal_size
from pyswarm.cli.commands.containers.attach import PROXIED_SIGNALS
from pyswarm.cli.commands.containers.stdio_stream import connect_stdio
from pyswarm.cli.library.projects.running.one_off import JobOptions
from pyswarm.cli.library.waits.one_off import OneOffRun
from pyswarm.cli.settings import Settings
from pyswarm.proto.model.objects import Task
from pyswarm.proto.v1 import runtime_pb2 as pb


class TerminalRun(OneOffRun):
    def __init__(self, settings: Settings, client: ControlClient, options: JobOptions, *, quiet: bool) -> None:
        super().__init__(client, options, quiet=quiet)
        self._settings = settings

    async def follow(self, service_id: str) -> int:
        code = await super().follow(service_id)
        if not self._options.one_off.is_attached:
            click.echo(self._options.name)
        return code

    async def attach(self, task: Task) -> int:
        options = self._options
        is_raw = options.has_terminal and options.reads_input
        rows, columns = terminal_size() if options.has_terminal else (0, 0)
        # If the stream breaks, half of an SQL dump must not pass for a whole one.
        config = pb.AttachConfig(
            stdin=options.reads_input, keeps_stdin=True, size=pb.TerminalSize(rows=rows, columns=columns)
        )
        async with connect_relay(self._settings) as relay, relay.attach(task.id, config) as stream:
            with raw_terminal() if is_raw else nullcontext():
                return await connect_stdio(
                    stream.send,
                    self.noting_start(stream.process_outputs()),
                    reads_input=options.reads_input,
                    sends_size=options.has_terminal,
                    keys=None,
                    signals=PROXIED_SIGNALS,
                )
