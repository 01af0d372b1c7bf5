"""Intentional differences from Debian's dockerd 20.10, with their reasons. All other differences fail."""

from typing import NamedTuple


class Difference(NamedTuple):
    command: str
    """A regular expression that is found in the commands concerned."""
    text: str
    """A regular expression for what is removed from each line of both answers. A line that becomes empty is not
    compared.
    """
    reason: str
    client: str = ""
    """The only generation concerned, if not all are."""


_WORDS = "the same status in our words, with a remedy; no client decides by these"
_NEWER = "as later versions of dockerd do"

DIFFERENCES = (
    # -- versions
    Difference("inspect", r"^\| (HostConfig.MaskedPaths|\S*DNSNames|EnableIPv4).*", _NEWER),
    Difference("exec one (nosuch|/etc)", r"^= 12[67]|(?<=exec failed: ).*", "127 for what is missing, " + _NEWER),
    Difference("image inspect nosuch", "no such image: nosuch: ", _NEWER),
    Difference(r"^status .*(nonsense|'\{'|: 1\}'|link=1)$", "[45]00", "a bad request is 400, " + _NEWER),
    Difference("members /containers/json", '"(default|bridge)"', "the mode names the network, " + _NEWER),
    Difference("members /networks", r"^\| EnableIPv4", _NEWER),
    Difference(
        "inspect", r"^\| NetworkSettings\.(EndpointID|Gateway|IP\w+|MacAddress)=.*", "retired in API 1.52", "29"
    ),
    Difference("network inspect", r"^\| Status\.IPAM.*", "added in API 1.52", "29"),
    *(Difference("inspect", r"^\| \S*Aliases\.\d=ID", "retired in API 1.45", client) for client in ("28", "29")),
    # -- containers
    Difference("members /version", r"^\| BuildTime", "nothing is built"),
    Difference("inspect", r"^\| GraphDriver.Data.*", "our layers do not lie as those of Docker's driver"),
    Difference("inspect", r"^\| HostConfig.CgroupnsMode.*", "a cgroup namespace is private also with cgroup v1"),
    Difference(r"^show \. inspect", r"^\| \S*bridge.NetworkID.*", "a network's id is reported before the first start"),
    Difference("docker diff", r"^\| A /data", "the place that was made for a mount is no change of the container's"),
    Difference("events", r"^\| exec_start: (/etc/passwd|nosuch|true)$", "an exec that has failed has not started"),
    Difference("exec one true", r"(?<=Container )(one|ID)(?= is paused)", "errors name a container by its id"),
    Difference(
        r"run --rm \$I (nosuch|/)",
        r"(?<=daemon: ).*?(?=executable file not|permission denied|no such file)|: unknown\.?$",
        "runc is not there to add its part; clients decide by the rest",
    ),
    Difference("-u nosuch|run --rm .I /", r"(?<=no matching entr).*|(?<=or directory).*", _WORDS),
    # -- networks
    Difference("--mac-address", ".+", "this client does not send it to an engine below API 1.44", "28"),
    Difference("--mac-address", ".+", "this client sends it in a form of API 1.44, which dockerd 20.10 ignores", "29"),
    Difference(
        "--network (nosuch|container:nobody)|--ip 192.168.78",
        r"^! See 'docker run.*",
        "create refuses, as from API 1.44 on",
    ),
    Difference(
        "port|ps", r"^\| \S+ -> (\[::\]|:::).*|, \[::\]:\d+->\d+/\w+|, :::\d+->\d+/\w+", "ports are reported for IPv4"
    ),
    Difference("--name second", r"driver failed programming .*\(ID\): ", "clients look for what follows"),
    Difference("network disconnect", r"(?<=container )(web|ID)", "the container is named as it was asked for"),
    Difference(
        "network ls -f driver|service inspect|NetworksAttachments",
        r"^\| (\w+ ingress overlay.*|Endpoint.VirtualIPs.*|Networks\.\d=ingress)|(?<=Networks)\.\d",
        "published ports need no network: `ingress` is only listed, and nothing has an address in it",
    ),
    # -- images
    Difference("pull", r"^\| ID: Extracting$", "extraction is reported once, without a progress bar"),
    Difference("pull .*nosuch|run .*/nosuch", r"(?<=not found: manifest unknown).*", "our remedy follows"),
    Difference(
        "build ",
        r"^\| (---> Running in|(Removing|---> Removed) intermediate container) ID",
        "only a RUN has a container",
    ),
    Difference("Using cache", r"^\| (12|4)$", "a step that changes only the config is not worth a cache"),
    Difference(
        r"printf .* \| build", r"^\| (?!Step|failing|--->|The command).*", "an error shows the Dockerfile's line"
    ),
    Difference("builder prune", r"^\| (Deleted build cache objects|ID)$|^\|$", "the classic builder has a cache too"),
    # -- the cluster
    Difference("service inspect|specs", r"^\| \S*Placement.Platforms.*", "dockerd 20.10 finds none in an OCI manifest"),
    Difference("members /nodes", r"^\| (DataPath|Allocatable)", "more fields, which `pyswarm node inspect` shows too"),
    Difference("service ls", r"(?<=replicated job 0/)\d", "a job that is done wants no tasks"),
    Difference(
        r"volume create ('a b'|-o nosuch)|(create|connect) host|192.168.78|--(cap-add|log-driver) (?i:nosuch)"
        r"|node (demote|rm) |network rm wide|--name (clash|bad)",
        r"(?<=daemon: ).*",
        _WORDS,
    ),
    Difference("swarm leave$", r"(?<=as a manager\.).*", _WORDS),
    Difference("&& start 2", r'"service nightly: its tasks that share a node write [^"]*"', "we warn of two writers"),
    # -- what keeps cAdvisor from naming containers, as docs/reference/docker-api.md says
    Difference("-r .Driver info.json", r"(?<=overlay)(2|fs)$", "our driver is called as that of containerd's store"),
    Difference("^echo version triples", r"[12]$", "pyswarm's version follows Docker's"),
    Difference("^echo id in the cgroup", r"(yes|no)$", "a cgroup is named after the runtime's id"),
    Difference("^echo layer files", r"[01]$", "our layers do not lie as those of Docker's driver"),
)
