"""The schema of `config.toml`: each setting with its default, its allowed values and its purpose.

To add a setting, add a field to the record. It is then parsed, validated and shown by `pyswarm info`, and must be
documented in docs/reference/config.md.
"""

from dataclasses import MISSING, dataclass, fields
from typing import Annotated, get_type_hints

from pyswarm.common.docker_api.versions import NEWEST, OLDEST, version_text
from pyswarm.common.node_config import checks, docker_checks
from pyswarm.proto.model.resources import GenericResource
from pyswarm.proto.model.spec import Ulimit

DEFAULT_REBOOT_COMMAND = ("systemctl", "reboot")


@dataclass(frozen=True)
class SettingInfo:
    """`read` returns the parsed value, or raises ValueError. `default` is the value of a missing key, as it would be
    written in the file. `section` is the key's TOML table.
    """

    read: checks.Check
    default: object
    allowed: str
    meaning: str
    section: str = ""


def _boolean(default: bool, meaning: str, section: str = "") -> SettingInfo:
    return SettingInfo(checks.boolean, default, "true or false", meaning, section)


def _tls_file(default: str, meaning: str) -> SettingInfo:
    return SettingInfo(checks.text, default, "a path, absolute or relative to `/etc/pyswarm`", meaning, "docker-api")


@dataclass(frozen=True, kw_only=True)
class NodeSettings:
    """The settings of one node, as its daemons use them."""

    insecure_registries: Annotated[
        tuple[str, ...],
        SettingInfo(
            checks.texts,
            [],
            'a list of HOST, HOST:PORT or CIDR, such as ["registry.lab:5000", "10.0.0.0/24"]',
            "registries that may use plain HTTP, or TLS with any certificate; registries on this machine always may",
        ),
    ]
    registry_mirrors: Annotated[
        tuple[str, ...],
        SettingInfo(
            docker_checks.registry_mirrors,
            [],
            'a list of http:// or https:// URLs, such as ["https://mirror.lab:5000"]',
            "mirrors of Docker Hub, tried in order before Docker Hub itself",
        ),
    ]
    labels: Annotated[
        tuple[tuple[str, str], ...],
        SettingInfo(
            checks.labels,
            [],
            'a list of NAME=VALUE, such as ["disk=ssd"]',
            "engine labels, for constraints: `--constraint engine.labels.disk==ssd`",
        ),
    ]
    node_generic_resources: Annotated[
        tuple[GenericResource, ...],
        SettingInfo(
            checks.generic_resources,
            [],
            'a list of KIND=NAME or KIND=NUMBER, without duplicates, such as ["gpu=GPU-7a1c", "licence=3"]',
            "resources that services can reserve (`--generic-resource gpu=1`); GPUs are detected if none is listed",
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
    log_driver: Annotated[
        str,
        SettingInfo(
            docker_checks.log_driver,
            "json-file",
            "one of json-file, local, syslog, journald, gelf, fluentd, splunk, none",
            "the log driver of containers and tasks that do not set one",
        ),
    ]
    log_opts: Annotated[
        tuple[tuple[str, str], ...],
        SettingInfo(
            docker_checks.log_options,
            {},
            'a table of strings, such as {max-size = "10m", max-file = "3"}',
            "default options for containers and tasks that use `log-driver`",
        ),
    ]
    data_root: Annotated[
        str,
        SettingInfo(
            docker_checks.data_root,
            "",
            'an absolute path without commas, colons or backslashes, such as "/mnt/data/pyswarm"',
            "the directory of images, containers and volumes; by default `/var/lib/pyswarm/runtime`",
        ),
    ]
    dns: Annotated[
        tuple[str, ...],
        SettingInfo(
            docker_checks.dns_servers,
            [],
            'a list of IP addresses, such as ["10.0.0.2"]',
            "the DNS servers of containers that do not set any; by default the machine's",
        ),
    ]
    dns_search: Annotated[
        tuple[str, ...],
        SettingInfo(
            docker_checks.dns_search,
            [],
            'a list of domains, such as ["corp.example"]; ["."] for none',
            "the DNS search domains of containers that do not set any; by default the machine's",
        ),
    ]
    dns_opts: Annotated[
        tuple[str, ...],
        SettingInfo(
            docker_checks.dns_options,
            [],
            'a list of resolv.conf options, such as ["ndots:2"]',
            "the resolver options of containers that do not set any; by default the machine's",
        ),
    ]
    default_address_pools: Annotated[
        tuple[docker_checks.AddressPool, ...],
        SettingInfo(
            docker_checks.address_pools,
            [],
            'a list of ranges with a prefix length, such as [{base = "10.210.0.0/16", size = 24}]',
            "the ranges from which this node's own networks get a subnet if they do not set one",
        ),
    ]
    default_ulimits: Annotated[
        tuple[Ulimit, ...],
        SettingInfo(
            docker_checks.ulimits,
            {},
            "a table of limits, such as {nofile = {Soft = 1024, Hard = 64000}}; -1 for no limit",
            "the ulimits of containers that do not set them",
        ),
    ]
    cgroup_parent: Annotated[
        str,
        SettingInfo(
            checks.relative_path,
            "pyswarm",
            "a relative path without `..`",
            "the parent cgroup of all containers; with the systemd units, `pyswarm` is inside a delegated cgroup",
        ),
    ]
    native_executor: Annotated[
        bool,
        _boolean(True, "start containers with the C executor if it was built; otherwise with the slower Python one"),
    ]
    subnet: Annotated[
        str,
        SettingInfo(
            checks.subnet,
            "",
            'an IPv4 subnet, such as "10.230.0.0/16"',
            "the subnet of this node's containers; by default the first candidate that overlaps no route",
            section="network",
        ),
    ]
    mesh_mark_bit: Annotated[
        int,
        SettingInfo(
            checks.bit,
            4,
            "a number from 0 to 31",
            "the fwmark bit reserved for the routing mesh and the firewall; 4 is 0x10",
            section="network",
        ),
    ]
    allow_direct_routing: Annotated[
        bool,
        _boolean(
            False,
            "whether other machines may reach any port of a container by routing to its address through this node",
            section="network",
        ),
    ]
    ip_forward_no_drop: Annotated[
        bool,
        _boolean(
            False,
            "whether this node routes between its other interfaces even if pyswarm enabled IP forwarding",
            section="network",
        ),
    ]
    publish_ipv6: Annotated[
        bool,
        _boolean(
            True,
            "whether routes and all services' published ports answer on IPv6, and not only those on networks with IPv6",
            section="network",
        ),
    ]
    floating_address_hook: Annotated[
        tuple[str, ...],
        SettingInfo(
            checks.texts,
            [],
            'a program and its arguments, such as ["/usr/local/sbin/assign-floating-ip"]',
            "the command that routes the floating address to this node when it becomes the holder",
            section="network",
        ),
    ]
    reserve_memory: Annotated[
        int | None,
        SettingInfo(
            checks.size_or_auto,
            "auto",
            'a size, such as "512m" or "2g"; "auto"; 0 for no cap',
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
            "a number of CPUs, such as 0.5",
            "CPUs that tasks cannot reserve; containers may still use them while they are idle",
            section="reserve",
        ),
    ]
    images_peers: Annotated[
        bool,
        _boolean(
            True, "whether other nodes may fetch the images of their tasks from this one, on TCP 7947", section="images"
        ),
    ]
    images_upload_mbit: Annotated[
        float,
        SettingInfo(
            checks.rate,
            0,
            "megabits per second, at least 1; 0 for no limit",
            "the total rate at which this node uploads images to other nodes",
            section="images",
        ),
    ]
    images_remove_above_percent: Annotated[
        int,
        SettingInfo(
            checks.percent,
            85,
            "a whole number from 1 to 99; 0 for never",
            "the disk usage, in percent, above which build cache and images that can be fetched again are removed",
            section="images",
        ),
    ]
    logs_archive_size: Annotated[
        int | None,
        SettingInfo(
            checks.size_or_auto,
            "auto",
            'a size, such as "512m" or "2g"; "auto"; 0 to keep none',
            "disk space for the logs of removed tasks; `auto` is 5% of the disk, and at most 10 GiB",
            section="logs",
        ),
    ]
    builds_memory: Annotated[
        int | None,
        SettingInfo(
            checks.size_or_auto,
            "auto",
            'a size, such as "512m" or "2g"; "auto"; 0 for no limit',
            "memory for a build that a client runs on this node; `auto` is half of what containers may use, "
            "and at least 512 MiB",
            section="builds",
        ),
    ]
    builds_timeout_seconds: Annotated[
        float,
        SettingInfo(
            checks.seconds,
            7200,
            "a number of seconds, at most 86400",
            "the time limit for a build that a client runs on this node, without its wait for other builds",
            section="builds",
        ),
    ]
    builds_use_proxy: Annotated[
        bool,
        _boolean(False, "whether RUN steps get the daemon's proxy variables, with any password in them", "builds"),
    ]
    builds_ca_bundle: Annotated[
        str,
        SettingInfo(
            docker_checks.data_root,
            "",
            'an absolute path without commas, colons or backslashes, such as "/etc/ssl/certs/ca-certificates.crt"',
            "the CAs that RUN steps trust in place of their image's, through SSL_CERT_FILE and similar variables",
            section="builds",
        ),
    ]
    volumes_pool: Annotated[
        str,
        SettingInfo(
            docker_checks.data_root,
            "",
            'an absolute path without commas, colons or backslashes, such as "/mnt/pool"',
            "a btrfs mount that holds cluster volumes; by default they are in the file `pool.img` in `data-root`",
            section="volumes",
        ),
    ]
    reboot_enabled: Annotated[
        bool, _boolean(True, "whether `pyswarm node reboot` may reboot this machine", section="reboot")
    ]
    reboot_command: Annotated[
        tuple[str, ...],
        SettingInfo(
            checks.command,
            list(DEFAULT_REBOOT_COMMAND),
            'a program and its arguments, such as ["/sbin/reboot"]',
            "what `pyswarm node reboot` runs on this machine, as root and without a shell",
            section="reboot",
        ),
    ]
    docker_api_enabled: Annotated[bool, _boolean(True, "serve Docker's API", section="docker-api")]
    docker_api_group: Annotated[
        str,
        SettingInfo(
            checks.text,
            "",
            "the name of a group",
            "the group that may open the API socket, which grants root access; by default `docker`, if it exists",
            section="docker-api",
        ),
    ]
    docker_api_max_version: Annotated[
        str,
        SettingInfo(
            checks.api_version,
            version_text(NEWEST),
            f'one of "{version_text(OLDEST)}" to "{version_text(NEWEST)}"',
            "the advertised API version; requests for a newer one are rejected",
            section="docker-api",
        ),
    ]
    docker_api_listen: Annotated[
        str,
        SettingInfo(
            checks.address_and_port,
            "",
            'an IP address and a port, such as "0.0.0.0:2376" or "[::]:2376"',
            "also serve the API on this TCP address, to clients with a certificate",
            section="docker-api",
        ),
    ]
    docker_api_certificate: Annotated[
        str, _tls_file("docker-api/cert.pem", "the server certificate of the TCP listener")
    ]
    docker_api_key: Annotated[str, _tls_file("docker-api/key.pem", "the private key of the server certificate")]
    docker_api_client_ca: Annotated[
        str, _tls_file("", "the CA of client certificates; by default the cluster's (`pyswarm docker-certificate`)")
    ]
    privileged: Annotated[
        bool,
        _boolean(
            False,
            "whether services may be privileged on this node; implies everything else in this section",
            section="services",
        ),
    ]
    devices: Annotated[
        tuple[str, ...],
        SettingInfo(
            checks.devices,
            [],
            'a list of paths, CDI names or rules, with * as a wildcard, such as ["/dev/fuse", "/dev/ttyUSB*"]',
            "the devices that services may use; a directory includes everything below it",
            section="services",
        ),
    ]
    gpus: Annotated[bool, _boolean(True, "whether services may use this node's GPUs", section="services")]
    capabilities: Annotated[
        tuple[str, ...],
        SettingInfo(
            checks.capabilities,
            ["ALL"],
            'a list of capabilities or ALL, such as ["NET_ADMIN"]',
            "the capabilities that services may add to the default set",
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
        bool, _boolean(True, "whether a service's processes may gain privileges, as sudo does", section="services")
    ]
    unconfined: Annotated[
        bool,
        _boolean(
            False,
            "whether services may choose seccomp, AppArmor, masks, shared mounts, cgroup parent, real time, OOM killer",
            section="services",
        ),
    ]
    shm_size: Annotated[bool, _boolean(True, "whether services may choose the size of /dev/shm", section="services")]
    tuning: Annotated[
        bool,
        _boolean(
            True,
            "whether services may set CPU shares, quotas and sets, memory reservation, swappiness and block I/O",
            section="services",
        ),
    ]
    heartbeat_seconds: Annotated[
        float,
        SettingInfo(
            checks.seconds,
            0.1,
            "a number of seconds, less than a third of the minimum election timeout",
            "the interval between the Raft leader's heartbeats",
            section="raft",
        ),
    ]
    election_seconds: Annotated[
        tuple[float, float],
        SettingInfo(
            checks.range_of_seconds,
            [0.4, 0.8],
            "two numbers of seconds, the smaller one first",
            "the minimum and maximum Raft election timeout; must be the same on all managers",
            section="raft",
        ),
    ]


@dataclass(frozen=True)
class Key:
    """`name` is the key prefixed by its section, as in `raft.heartbeat-seconds`, which is also valid TOML."""

    name: str
    field: str
    info: SettingInfo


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
