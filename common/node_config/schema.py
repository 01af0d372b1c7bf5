"""The schema of `config.toml`: each setting with its default, its allowed values and its purpose.

To add a setting, add a field to the record. It is then parsed, validated and shown by `pyswarm info`, and must be
documented in docs/reference/config.md.
"""

from dataclasses import MISSING, dataclass, fields
from typing import Annotated, get_type_hints

from pyswarm.common.node_config import checks
from pyswarm.proto.model.resources import GenericResource


@dataclass(frozen=True)
class SettingInfo:
    """`read` returns the parsed value, or raises ValueError. `default` is the value of a missing key, as it would be
    written in the file. `section` is the key's TOML table.
    """

    read: checks.Check
    usual: object
    allowed: str
    meaning: str
    section: str = ""


@dataclass(frozen=True, kw_only=True)
class NodeSettings:
    """The settings of one node, as its daemons use them."""

    insecure_registries: Annotated[
        tuple[str, ...],
        SettingInfo(
            checks.texts,
            [],
            'a list of hosts, hosts with their port, or networks, as ["registry.lab:5000", "10.0.0.0/24"]',
            "registries that are spoken to without TLS; those on the machine itself always are",
        ),
    ]
    labels: Annotated[
        tuple[tuple[str, str], ...],
        SettingInfo(
            checks.labels,
            [],
            'a list of NAME=VALUE, as ["disk=ssd"]',
            "labels of the machine: `--constraint engine.labels.disk==ssd`",
        ),
    ]
    node_generic_resources: Annotated[
        tuple[GenericResource, ...],
        SettingInfo(
            checks.generic_resources,
            [],
            'a list of KIND=NAME or KIND=NUMBER, every piece once, as ["gpu=GPU-7a1c", "licence=3"]',
            "pieces that services can reserve: `--generic-resource gpu=1`; without any `gpu`, those that are found",
        ),
    ]
    log_level: Annotated[
        str,
        SettingInfo(
            checks.log_level,
            "info",
            "one of debug, info, warning, error, critical",
            "how much the daemons write to `/var/log/pyswarm`",
        ),
    ]
    cgroup_parent: Annotated[
        str,
        SettingInfo(
            checks.relative_path,
            "pyswarm",
            "a relative path without `..`",
            "the cgroup of all containers; with the systemd units, `pyswarm` is below one that systemd hands over",
        ),
    ]
    native_executor: Annotated[
        bool,
        SettingInfo(
            checks.yes_or_no,
            True,
            "true or false",
            "start containers by the part written in C, where it was built; otherwise by Python, more slowly",
        ),
    ]
    subnet: Annotated[
        str,
        SettingInfo(
            checks.subnet,
            "",
            'an IPv4 network, as "10.230.0.0/16"',
            "addresses of this node's containers; without it, the first of a few that the machine has no route into",
            section="network",
        ),
    ]
    mesh_mark_bit: Annotated[
        int,
        SettingInfo(
            checks.bit,
            4,
            "a number from 0 to 31",
            "the bit of packets' marks that the routing mesh and the firewall use, and no other program may; 4 is 0x10",
            section="network",
        ),
    ]
    allow_direct_routing: Annotated[
        bool,
        SettingInfo(
            checks.yes_or_no,
            False,
            "true or false",
            "whether other machines may reach any port of a container by routing to its address through this node",
            section="network",
        ),
    ]
    ip_forward_no_drop: Annotated[
        bool,
        SettingInfo(
            checks.yes_or_no,
            False,
            "true or false",
            "whether this node routes between its other interfaces even if it was pyswarm that enabled forwarding",
            section="network",
        ),
    ]
    reserve_memory: Annotated[
        int | None,
        SettingInfo(
            checks.size_or_auto,
            "auto",
            'a size, as "512m" or "2g"; "auto"; 0 for no cap',
            "memory that containers must leave to the system; `auto` is 192 MiB plus 4% of the machine, up to 4 GiB",
            section="reserve",
        ),
    ]
    reserve_pids: Annotated[
        int | None,
        SettingInfo(
            checks.count_or_auto,
            "auto",
            'a whole number; "auto"; 0 for no cap',
            "processes and threads that containers must leave to the system; `auto` is 10%, and at least 512",
            section="reserve",
        ),
    ]
    reserve_cpus: Annotated[
        float,
        SettingInfo(
            checks.cpus,
            0,
            "a number of CPUs, as 0.5",
            "CPUs that tasks cannot reserve; containers may still use them while they are idle",
            section="reserve",
        ),
    ]
    images_peers: Annotated[
        bool,
        SettingInfo(
            checks.yes_or_no,
            True,
            "true or false",
            "whether other nodes may fetch the images of their tasks from this one, on TCP 7947",
            section="images",
        ),
    ]
    images_upload_mbit: Annotated[
        float,
        SettingInfo(
            checks.rate,
            0,
            "a number of megabits a second, 1 at least; 0 for no limit",
            "how fast this node sends images to all others together",
            section="images",
        ),
    ]
    images_remove_above_percent: Annotated[
        int,
        SettingInfo(
            checks.percent,
            85,
            "a whole number from 1 to 99; 0 for never",
            "how full the disk may be before unused images that can be had again are removed",
            section="images",
        ),
    ]
    docker_api_enabled: Annotated[
        bool,
        SettingInfo(
            checks.yes_or_no,
            True,
            "true or false",
            "serve Docker's API",
            section="docker-api",
        ),
    ]
    docker_api_group: Annotated[
        str,
        SettingInfo(
            checks.text,
            "",
            "the name of a group",
            "who may open its socket besides root, and is root by that; without it `docker`, if there is one",
            section="docker-api",
        ),
    ]
    docker_api_max_version: Annotated[
        str,
        SettingInfo(
            checks.api_version,
            "1.44",
            'one of "1.24" to "1.44"',
            "the version of the API that is announced; clients that ask for a newer one are refused",
            section="docker-api",
        ),
    ]
    docker_api_listen: Annotated[
        str,
        SettingInfo(
            checks.address_and_port,
            "",
            'an IP address and a port, as "0.0.0.0:2376" or "[::]:2376"',
            "serve it over TCP too, to clients with a certificate",
            section="docker-api",
        ),
    ]
    docker_api_certificate: Annotated[
        str,
        SettingInfo(
            checks.text,
            "docker-api/cert.pem",
            "a file, whole or from `/etc/pyswarm` on",
            "what this node shows to them",
            section="docker-api",
        ),
    ]
    docker_api_key: Annotated[
        str,
        SettingInfo(
            checks.text,
            "docker-api/key.pem",
            "a file, whole or from `/etc/pyswarm` on",
            "the key of that",
            section="docker-api",
        ),
    ]
    docker_api_client_ca: Annotated[
        str,
        SettingInfo(
            checks.text,
            "",
            "a file, whole or from `/etc/pyswarm` on",
            "who signs their certificates; without it the cluster, by `pyswarm docker-certificate`",
            section="docker-api",
        ),
    ]
    privileged: Annotated[
        bool,
        SettingInfo(
            checks.yes_or_no,
            False,
            "true or false",
            "whether services may be privileged here; that allows all the rest of this section as well",
            section="services",
        ),
    ]
    devices: Annotated[
        tuple[str, ...],
        SettingInfo(
            checks.devices,
            [],
            'a list of paths, CDI names or rules, with * for anything, as ["/dev/fuse", "/dev/ttyUSB*"]',
            "the devices that services may have; a directory stands for all below it",
            section="services",
        ),
    ]
    gpus: Annotated[
        bool,
        SettingInfo(
            checks.yes_or_no,
            True,
            "true or false",
            "whether services may have this node's GPUs",
            section="services",
        ),
    ]
    capabilities: Annotated[
        tuple[str, ...],
        SettingInfo(
            checks.capabilities,
            ["ALL"],
            'a list of capabilities or ALL, as ["NET_ADMIN"]',
            "the capabilities that services may add to those of every container",
            section="services",
        ),
    ]
    namespaces: Annotated[
        tuple[str, ...],
        SettingInfo(
            checks.namespaces,
            [],
            "a list of pid, ipc, uts and cgroup",
            "the namespaces of this node that services may share: `pid: host`",
            section="services",
        ),
    ]
    new_privileges: Annotated[
        bool,
        SettingInfo(
            checks.yes_or_no,
            True,
            "true or false",
            "whether programs of services may gain rights, as sudo does",
            section="services",
        ),
    ]
    unconfined: Annotated[
        bool,
        SettingInfo(
            checks.yes_or_no,
            False,
            "true or false",
            "whether services may choose seccomp, AppArmor, masks, shared mounts, cgroup parent, real time, OOM killer",
            section="services",
        ),
    ]
    shm_size: Annotated[
        bool,
        SettingInfo(
            checks.yes_or_no,
            True,
            "true or false",
            "whether services may choose the size of /dev/shm",
            section="services",
        ),
    ]
    tuning: Annotated[
        bool,
        SettingInfo(
            checks.yes_or_no,
            True,
            "true or false",
            "whether services may set CPU shares, quotas and sets, memory reservation, swappiness and block I/O",
            section="services",
        ),
    ]
    heartbeat_seconds: Annotated[
        float,
        SettingInfo(
            checks.seconds,
            0.1,
            "a number of seconds, less than a third of the shorter election time",
            "how often the leading manager makes itself heard",
            section="raft",
        ),
    ]
    election_seconds: Annotated[
        tuple[float, float],
        SettingInfo(
            checks.range_of_seconds,
            [0.4, 0.8],
            "two numbers of seconds, the smaller one first",
            "after how long a silence managers elect another leader; the same on all managers",
            section="raft",
        ),
    ]


@dataclass(frozen=True)
class Key:
    """`name` as in the file, behind its section: `raft.heartbeat-seconds`, which is TOML as well."""

    name: str
    field: str
    about: SettingInfo


def _keys() -> dict[str, Key]:
    keys = {}
    hints = get_type_hints(NodeSettings, include_extras=True)
    for field in fields(NodeSettings):
        assert field.default is MISSING, "defaults belong in `SettingInfo`"
        (info,) = hints[field.name].__metadata__
        name = ".".join(filter(None, (info.section, field.name.replace("_", "-").removeprefix(f"{info.section}-"))))
        keys[name] = Key(name, field.name, info)
    return keys


KEYS = _keys()
"""Every setting by its name, in the order of the documentation."""
