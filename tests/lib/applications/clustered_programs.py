"""Real clustered programs for lab tests: their images, and shell commands with which a client stores and lists rows.

The members are the services `one`, `two` and `three`. A command may use `$member`, and `write` also `$row`.
"""

import re
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from lib.harness.declared_programs import declare_group, installed_with
from lib.images.debian_image import ImageRecipe
from lib.util.conda_forge import install_packages

MEMBERS = ("one", "two", "three")
MONGODB_PREFIX = Path(__file__).parents[3] / "build/mongodb"


@dataclass(frozen=True)
class Program:
    recipe: Callable[[], ImageRecipe]
    write: str
    """Succeeds only if the row is stored durably."""
    read: str
    """Prints each row as `row-NUMBER`."""
    initialize: str = "true"

    @property
    def read_from_all(self) -> str:
        return f"for member in {' '.join(MEMBERS)}; do {self.read} || exit; done"


def rows_in(output: str) -> set[int]:
    return set(map(int, re.findall(r"row-(\d+)", output)))


def _rabbitmq_recipe() -> ImageRecipe:
    declare_group("--projects")
    erlang = sorted(package for package in installed_with(["rabbitmq-server"]) if package.startswith("erlang-"))
    (server,) = Path("/usr/lib/rabbitmq/lib").glob("*/sbin/rabbitmq-server")
    return ImageRecipe(
        packages=("rabbitmq-server", *erlang),
        exclude=("/etc/*",),
        files=(("/etc/rabbitmq/enabled_plugins", "[rabbitmq_management].\n"),),
        command=(str(server),),
        env=("PATH=/usr/bin:/bin", "HOME=/tmp", "RABBITMQ_LOGS=-", "ERL_FLAGS=+S 1 +sbwt none +sbwtdcpu none"),
    )


def _mongodb_recipe() -> ImageRecipe:
    programs = tuple(str(MONGODB_PREFIX / "bin" / name) for name in ("mongod", "mongo"))
    return ImageRecipe(paths=programs, env=(f"PATH={MONGODB_PREFIX}/bin:/usr/bin:/bin", "HOME=/tmp"))


def _rabbitmq_api(method: str, path: str, body: str) -> str:
    """busybox's wget cannot PUT. `body` is in double quotes, so that it may have variables."""
    headers = r"Authorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\nContent-Length: ${#body}\r\nConnection: close\r\n"
    request = rf'printf "{method} /api/{path} HTTP/1.1\r\nHost: $member\r\n{headers}\r\n%s" "$body"'
    quoted = body.replace('"', r"\"")
    return f"""(body="{quoted}"; export body member; timeout 5 nc $member 15672 -e sh -c '{request}; cat >&2') 2>&1"""


_ETCDCTL = "etcdctl --endpoints $member:2379 --dial-timeout 1s --command-timeout 1s"
_MONGO = "timeout 10 mongo --quiet 'mongodb://one,two,three/test?replicaSet=set&w=majority&journal=true' --eval"
_REPLICA_SET = "{_id: 'set', members: [{_id: 1, host: 'one'}, {_id: 2, host: 'two'}, {_id: 3, host: 'three'}]}"

PROGRAMS = {
    "etcd": Program(
        lambda: ImageRecipe(packages=("etcd-server", "etcd-client")),
        write=f"{_ETCDCTL} put row-$row x",
        read=f"{_ETCDCTL} get --prefix --keys-only row-",
    ),
    "redis": Program(
        lambda: ImageRecipe(paths=("/usr/bin/redis-server", "/usr/bin/redis-cli")),
        initialize="redis-cli --cluster create one:6379 two:6379 three:6379 --cluster-yes",
        write="timeout 1 redis-cli -c -h $member set row-$row x | grep -x OK",
        read="redis-cli -h $member cluster info | grep -c 'cluster_slots_ok:16384' && redis-cli -h $member --scan",
    ),
    "rabbitmq": Program(
        _rabbitmq_recipe,
        initialize=_rabbitmq_api(
            "PUT", "queues/%%2f/rows", '{"durable": true, "arguments": {"x-queue-type": "quorum"}}'
        )
        + " | grep 'HTTP/1.1 20'",
        write=_rabbitmq_api(
            "POST",
            "exchanges/%%2f/amq.default/publish",
            '{"properties": {}, "routing_key": "rows", "payload": "row-$row", "payload_encoding": "string"}',
        )
        + """ | grep '"routed":true'""",
        read=_rabbitmq_api(
            "POST", "queues/%%2f/rows/get", '{"count": 100000, "ackmode": "ack_requeue_true", "encoding": "auto"}'
        ),
    ),
    "mongodb": Program(
        _mongodb_recipe,
        initialize=f'mongo --host one --eval "assert.commandWorked(rs.initiate({_REPLICA_SET}))"',
        write=f"""{_MONGO} "db.rows.insertOne({{_id: 'row-$row'}}, {{writeConcern: {{w: 'majority', j: true}}}})" """,
        read=f"""{_MONGO} 'db.rows.find().forEach(row => print(row._id))'""",
    ),
}


def install() -> None:
    """MongoDB 5 is the last version that comes with a shell."""
    if not install_packages(MONGODB_PREFIX, ("mongodb=5.3.2",)):
        sys.exit("Install micromamba, then run this again.")
