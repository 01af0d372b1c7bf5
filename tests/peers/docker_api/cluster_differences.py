"""Where a cluster's answers differ from those of Debian's dockerd 20.10 on purpose. All other differences fail.

Each key is a regular expression that is found in a line of `differing_members`: `SUBJECT: PATH: DOCKERD'S -> OURS`.
docs/reference/docker-api.md tells users the same.
"""

_NEWER = "as later versions of dockerd do"
_WORDS = "the same fact in our words"
_DEFAULTS = "how a client spelled its defaults is stored only for the service's current spec"
_ADDED = "a member of our own, which Docker's clients ignore"

DIFFERENCES = {
    # -- the cluster and its nodes
    r"Cluster\.Spec\.Dispatcher\.HeartbeatPeriod:": "a lost node is noticed sooner",
    r'Cluster\.SubnetSize: 24 -> 20|"IP/24" -> "IP/20"|IPPrefixLen: 24 -> 20': "an overlay network has more addresses",
    r'^info .*: Warnings\.0: ("WARNING: Running Swarm in a two-manager configuration\.).* -> \1': _WORDS,
    r'Engine\.EngineVersion: ".* -> "|Engine\.Plugins\.': "they are pyswarm's",
    r"Description\.(Allocatable\.\w+|DataPath\.\w+|Resources\.Pids): - ": _ADDED,
    r'^node after leave: Status\.Message: ".* -> "': "a node that leaves tells the managers",
    # -- services
    r"^service .*: PreviousSpec\.\S*(StopGracePeriod|RestartPolicy|Config\.|EndpointSpec)\S*: - ": _DEFAULTS,
    r'^service .*: Endpoint\.Spec(: \{\} -> -|\.Mode: - -> "vip")': _DEFAULTS,
    r'^service .*: Spec\.(\S*\.(Window|Delay): - -> 0|EndpointSpec\.Mode: - -> "vip")$': "a default is spelled out",
    r"JobStatus\.(State|EndedAt|Message): - ": _ADDED,
    r"JobIteration(: \{\} -> -|\.Index: - -> SET)": "runs count from 1",
    r"^service job: ServiceStatus\.DesiredTasks: 1 -> 0": "a job that is done wants no tasks",
    r'^stale update of job: message: "(.*)" -> "\1\. ': "our remedy follows",
    # -- tasks
    r"^task .*: Spec\.(ContainerSpec\.StopGracePeriod|RestartPolicy\.\w+|Runtime): - ": _DEFAULTS,
    r"^task .*: Spec\.\S*(Resources\S*|Placement|DNSConfig): (- -> \{\}|\{\} -> -)$": _DEFAULTS,
    r"^task job: Slot: - -> 0|Network\.\S+: - -> (false|\{\})$": "an empty value is spelled out",
    r'^task (unplaced|failed|unhealthy|hung): Status\.Message: ".* -> "': _WORDS,
    r'^task (unhealthy|hung): Status\.Err: .* -> "task: unhealthy container: ill': "the check's output is included",
    r"vxlanid_list:": "an option of Docker's overlay driver",
    r"PortStatus\.Ports\.1\.|Ports\.80/tcp\.1\.|^row rich: Ports\.1\.": "ports are reported for IPv4",
    r'^\w+ rich: \S*Mounts\.\S+: .* -> "(rich-anonymous-\S+|main:/anonymous|anonymous-volume)"$': (
        "a service's only replica keeps its anonymous volume, which therefore has a name"
    ),
    # -- their containers
    r'(ResolvConfPath|HostnamePath|HostsPath|SandboxKey|Mounts\./(data|anonymous)\.Source): "/.* -> "/': "our folders",
    r'LogPath: .* -> ""|GraphDriver\.Data': "our logs and layers are not stored as Docker's are",
    r"HostConfig\.MaskedPaths\.|RestartPolicy\.Name: \"\" -> \"no\"": _NEWER,
    r'^container hung: State\.Health\.Log\.0\.Output: "(.*)" -> "\1: ill': _NEWER,
    r'HostConfig\.NetworkMode: "default" -> "(bridge|back)"': "the mode names the network",
    r'CgroupnsMode: "host" -> "private"': "a cgroup namespace is private also with cgroup v1",
    r'SecurityOpt(: null -> -|\.0: - -> "no-new-privileges")': "tasks gain no privileges by default",
    r"MemorySwap: 134217728 -> 67108864": "a task gets no swap unless its service allows it",
    r'Config\.Hostname: "HEX12" -> "\w{12}"': "it begins the task's id, which also finds the container",
    r"Labels\.pyswarm\.\S+: - |Config\.StopTimeout: - -> 3": _ADDED,
    r'^(container|row) job: \S+: "/?job\.ID\.ID" -> "/?job\.1\.ID"': "a job's slots count from 1 on the node",
    r'Networks\.back\.Gateway: "" -> "IP"': "an overlay network has its own gateway",
    r'Networks\.back\.Aliases(: null -> -|\.0: - -> "HEX12"|\.1: "rich-1" -> -)': "the names that the worker records",
    r"^(container|row) (replaced|failed|job|unhealthy|hung): NetworkSettings\.(Networks|Sandbox)": (
        "a stopped task's networks are released, and its container never starts again"
    ),
}
