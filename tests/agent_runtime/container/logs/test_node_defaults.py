"""A node's default log driver, the local cache, `data-root` and `version`, with a real runtime and containers."""

import asyncio
import json
import os
import signal
import subprocess
from pathlib import Path

import pytest
from lib.runtime.runtime_host import runtime_host
from lib.runtime.splunk_collector import TOKEN, splunk_collector
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import types_pb2 as types
from pyswarm.proto.version import VERSION

pytestmark = [pytest.mark.kernel, pytest.mark.long]


async def test_containers_get_the_nodes_driver_and_their_logs_stay_readable(layer: Path) -> None:
    async with splunk_collector() as collector:
        settings = f'log-driver = "splunk"\nlog-opts = {{splunk-url = "{collector.url}", splunk-token = "{TOKEN}"}}\n'
        async with runtime_host(layer, settings=settings) as host:
            own = types.LogDriver(options={"splunk-index": "web"})
            await host.create("task", "echo", "one", log_driver=own)
            await host.start("task", "echo", "one", log_driver=own)  # repeats the request to create it
            driver = (await host.wait("task")).config.log_driver
            assert (driver.name, sorted(driver.options)) == ("splunk", ["splunk-index", "splunk-token", "splunk-url"])

            await host.create_standalone("standalone", "echo", "two")
            for _ in range(2):
                await host.live("standalone")
            await collector.until(lambda: len(collector.events) == 3)
            assert (collector.lines, collector.events[0]["index"]) == (["one", "two", "two"], "web")
            assert (await host.lines("task"), await host.lines("standalone")) == (["one"], ["two", "two"])

            with pytest.raises(InvalidArgument, match="unknown log opt 'max-size' for splunk"):
                await host.create("wrong", "true", log_driver=types.LogDriver(options={"max-size": "1m"}))
            assert TOKEN not in host.log()


async def test_a_worker_shows_the_version_of_its_runtime(layer: Path) -> None:
    async with runtime_host(layer) as host:
        host.paths.node_file.write_text(json.dumps({"role": "worker"}))
        command = [*host.pyswarm, "version", "--format", "json"]
        output = await asyncio.to_thread(subprocess.check_output, command, timeout=TIMEOUT_SECONDS)
        assert json.loads(output)["Server"] == {"Version": VERSION}


async def test_containers_and_volumes_survive_a_move_of_the_data_root(layer: Path, tmp_path: Path) -> None:
    async with runtime_host(layer) as host:
        volume = types.Mount(type=types.VOLUME, source="db", target="/data")
        script = "echo x >> /data/runs; echo y >> /runs; cat /data/runs /runs | wc -l"
        await host.create_standalone("db", "sh", "-c", script, mounts=[volume])
        await host.live("db")
        await host.kill_daemon(signal.SIGTERM)
        os.rename(host.paths.runtime, tmp_path / "data")
        with host.paths.config_file.open("a") as file:
            file.write(f'data-root = "{tmp_path}/data"\n')
        await host.start_daemon()
        await host.live("db")
        assert await host.lines("db") == ["2", "4"]
        assert (tmp_path / "data/volumes/db/_data/runs").read_text() == "x\nx\n"
