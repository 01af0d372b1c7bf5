"""What the engine does with each query parameter, header and body field of Docker's API 1.52.

The names are those of api/docs/v1.52.yaml in moby/moby. What dockerd itself ignores was read from its source at
v25.0.0. `tests/engine/routes/test_request_fields.py` proves each row, and `tests/peers/docker_api/fields.py` compares
the names with such a file and writes the reference page.
"""

import base64
import json
from functools import partial

from lib.docker_api.field_rows import Field, Operation, Outcome, nested, rows
from lib.pki.imported_cas import make_ca

from pyswarm.common.pki.unlock_key import format_unlock_key

applied, shown, stored, warned, refused, inert = (partial(rows, outcome) for outcome in Outcome)

REGISTRY = "registry.test"
IMAGE = f"{REGISTRY}/web:1"
VERSION = 7
"""Of every cluster object that the fake managers have."""

_SECOND = 10**9
_MIB = 1 << 20
_MAP = {"a": "b"}
_LOGIN = {"username": "ann", "password": "secret"}
_AUTH = {"@X-Registry-Auth": base64.urlsafe_b64encode(json.dumps(_LOGIN).encode()).decode()}
_LOGINS = base64.urlsafe_b64encode(json.dumps({REGISTRY: _LOGIN}).encode()).decode()
_NO_SUCH_LABEL = {"?filters": {"label": ["nosuch"]}}
_CLUSTER_VOLUME_SPEC = (
    *applied({"Availability": "drain", "CapacityRange.RequiredBytes": _MIB, "CapacityRange.LimitBytes": _MIB}),
    *refused({"AccessMode.Scope": "multi"}, note="except `single`"),
    *refused({"AccessMode.Sharing": "all"}, note="except `none`"),
    *refused({"Group": "a", "Secrets": [{"Key": "a"}], "AccessibilityRequirements": {"Requisite": [{}]}}),
    *refused({"AccessMode.MountVolume": {"FsType": "xfs"}}, note="unless it is empty"),
    *inert({"AccessMode.BlockVolume": {}}, note="Docker's client sends it by default; the volume is a file system"),
    *inert(
        {"Availability": "drain", "CapacityRange.RequiredBytes": _MIB, "CapacityRange.LimitBytes": _MIB}
        | {"Secrets[].Key": "a", "Secrets[].Secret": "a"}
        | {f"AccessibilityRequirements.{kind}[].Segments": _MAP for kind in ("Requisite", "Preferred")},
        under="AccessMode.",
        note="Docker's description nests these in `AccessMode`, where dockerd does not read them either",
    ),
)
_AS_DOCKERD = "dockerd ignores it too"

# -- objects that several requests contain

_HEALTH = applied(
    {
        "Test": ["CMD", "other"], "Interval": _SECOND, "Timeout": _SECOND, "Retries": 7, "StartPeriod": _SECOND,
        "StartInterval": _SECOND,
    },
    given={"Test": ["CMD", "true"]},
)  # fmt: skip
_ULIMITS = applied(
    {"Name": "nproc", "Soft": 2, "Hard": 9}, under="Ulimits[].", given={"Name": "nofile", "Soft": 1, "Hard": 8}
)
_VOLUME = {"Type": "volume", "Source": "data", "Target": "/data"}
_BIND = {"Type": "bind", "Source": "/srv", "Target": "/data", "ReadOnly": True}
_MOUNT = (
    *applied({"Target": "/other", "Source": "other", "ReadOnly": True}, given=_VOLUME),
    *applied({"Type": "tmpfs"}, given={"Type": "volume", "Target": "/data"}),
    *inert({"Consistency": "cached"}, given=_BIND, note="for Docker Desktop; dockerd on Linux ignores it too"),
    *applied(
        {
            "BindOptions.Propagation": "rslave", "BindOptions.NonRecursive": True,
            "BindOptions.CreateMountpoint": True, "BindOptions.ReadOnlyNonRecursive": True,
        },
        given=_BIND,
    ),
    *inert({"BindOptions.ReadOnlyForceRecursive": True}, given=_BIND, note="read-only mounts are recursive by default"),
    *applied(
        {
            "VolumeOptions.NoCopy": True, "VolumeOptions.Labels": _MAP, "VolumeOptions.DriverConfig.Name": "other",
            "VolumeOptions.DriverConfig.Options": {"type": "tmpfs", "device": "tmpfs"},
        },
        given=_VOLUME,
    ),
    *applied({"TmpfsOptions.SizeBytes": _MIB, "TmpfsOptions.Mode": 0o700}, given={"Type": "tmpfs", "Target": "/data"}),
    *applied({"TmpfsOptions.Options": [["exec"]]}, given={"Type": "tmpfs", "Target": "/data"}),
    *applied({"VolumeOptions.Subpath": "sub"}, given=_VOLUME),
    *applied({"ImageOptions.Subpath": "sub"}, given={"Type": "image", "Source": IMAGE, "Target": "/data"}),
)  # fmt: skip
_ENDPOINT = (
    *applied(
        {
            "IPAMConfig.IPv4Address": "10.1.0.9", "IPAMConfig.IPv6Address": "fd00::9", "Links": ["db:db"],
            "MacAddress": "02:00:00:00:00:09", "Aliases": ["other"], "IPAMConfig.LinkLocalIPs": ["169.254.1.9"],
            "DriverOpts": {"com.docker.network.endpoint.sysctls": "net.ipv4.conf.IFNAME.forwarding=1"},
        }
    ),
    *inert(
        {
            "NetworkID": "abc", "EndpointID": "abc", "Gateway": "10.1.0.1", "IPAddress": "10.1.0.9", "IPPrefixLen": 24,
            "IPv6Gateway": "fd00::1", "GlobalIPv6Address": "fd00::9", "GlobalIPv6PrefixLen": 64, "DNSNames": ["other"],
        },
        note="output of inspect, which tools send back",
    ),
)  # fmt: skip
_PRIORITY = warned({"GwPriority": 1}, note="the default route uses `bridge`, or else the first network")
_LIMITS = (
    *applied(
        {
            "CpuShares": 512, "Memory": 64 * _MIB, "BlkioWeight": 500, "CpuPeriod": 50_000, "CpuQuota": 50_000,
            "CpuRealtimePeriod": 50_000, "CpuRealtimeRuntime": 5000, "CpusetCpus": "0", "CpusetMems": "0",
            "MemoryReservation": 32 * _MIB, "MemorySwappiness": 10, "NanoCpus": 10**9,
            "PidsLimit": 100, "RestartPolicy.Name": "always",
        }
    ),
    *applied({"MemorySwap": 256 * _MIB, "OomKillDisable": True}, given={"Memory": 64 * _MIB}),
    *applied({"MaximumRetryCount": 3}, under="RestartPolicy.", given={"Name": "on-failure"}),
    *applied({"Path": "/dev/b", "Weight": 20}, under="BlkioWeightDevice[].", given={"Path": "/dev/a", "Weight": 10}),
    *(
        field
        for kind in ("ReadBps", "WriteBps", "ReadIOps", "WriteIOps")
        for field in applied(
            {"Path": "/dev/sdb", "Rate": 20}, under=f"BlkioDevice{kind}[].", given={"Path": "/dev/sda", "Rate": 10}
        )
    ),
    *warned({"KernelMemoryTCP": 64 * _MIB}, note="kernel memory limits are deprecated"),
    *warned({"CpuCount": 1, "CpuPercent": 50}, note="for Windows"),
)  # fmt: skip
_WINDOWS_IO = {"IOMaximumIOps": 10, "IOMaximumBandwidth": 10}
_IMAGE_SETTINGS = applied(
    {
        "User": "ann", "ExposedPorts": {"80/tcp": {}}, "Env": ["A=b"], "Cmd": ["true"], "Volumes": {"/data": {}},
        "WorkingDir": "/srv", "Entrypoint": ["sh"], "Labels": _MAP, "StopSignal": "SIGINT",
    }
) + nested("Healthcheck.", _HEALTH)  # fmt: skip
_CONTAINER_SETTINGS = {
    "Hostname": "other", "Domainname": "other", "Tty": True, "OpenStdin": True, "StdinOnce": True,
    "Image": f"{REGISTRY}/other:1", "NetworkDisabled": True, "MacAddress": "02:00:00:00:00:09", "StopTimeout": 3,
}  # fmt: skip
_ATTACHED = {"AttachStdin": True, "AttachStdout": True, "AttachStderr": True}

# -- containers

_HOST_CONFIG = (
    *_LIMITS,
    *_ULIMITS,
    *nested("Mounts[].", _MOUNT),
    *applied(
        {
            "CgroupParent": "/other", "DeviceCgroupRules": ["c 1:3 r"], "Init": True, "Binds": ["/srv:/data"],
            "LogConfig.Type": "none", "LogConfig.Config": {"max-size": "1m"}, "NetworkMode": "host", "AutoRemove": True,
            "VolumesFrom": ["db"], "ConsoleSize": [24, 80], "Annotations": _MAP, "CapAdd": ["NET_ADMIN"],
            "CapDrop": ["CHOWN"], "CgroupnsMode": "host", "Dns": ["10.0.0.1"], "DnsOptions": ["ndots:2"],
            "DnsSearch": ["test"], "ExtraHosts": ["db:10.0.0.1"], "GroupAdd": ["10"], "IpcMode": "host",
            "Links": ["db:db"], "OomScoreAdj": 100, "PidMode": "host", "Privileged": True, "PublishAllPorts": True,
            "ReadonlyRootfs": True, "SecurityOpt": ["no-new-privileges"], "Tmpfs": {"/run": ""}, "UTSMode": "host",
            "ShmSize": _MIB, "Sysctls": {"net.core.somaxconn": "9"}, "MaskedPaths": ["/proc/a"],
            "ReadonlyPaths": ["/proc/a"],
        }
    ),
    *applied({"VolumeDriver": "other"}, given={"Binds": ["data:/data"]}),
    *applied(
        {"PathOnHost": "/dev/zero", "PathInContainer": "/dev/other", "CgroupPermissions": "r"},
        under="Devices[].",
        given={"PathOnHost": "/dev/null"},
    ),
    *applied(
        {"Driver": "cdi", "Count": 2, "DeviceIDs": ["0"], "Capabilities": [["gpu"]], "Options": _MAP},
        under="DeviceRequests[].",
        given={"Driver": "nvidia"},
    ),
    *applied({"HostIp": "127.0.0.1", "HostPort": "81"}, under="PortBindings.{80/tcp}[].", given={"HostPort": "80"}),
    *shown({"ContainerIDFile": "/run/id"}, note="the client writes that file"),
    *refused(_WINDOWS_IO, note="for Windows; dockerd on Linux refuses it too"),
    *refused({"Cgroup": "container:db"}),
    *applied({"StorageOpt": {"size": "1G"}}, note="only `size`"),
    *applied({"UsernsMode": "auto"}, note="`auto` or `host`"),
    *refused({"Runtime": "kata"}, note="except `runc`, `io.containerd.runc.v2` and `pyswarm`"),
    *refused({"Isolation": "hyperv"}, note="except `default`"),
)  # fmt: skip
_CREATE = (
    *applied({"?name": "other", **_CONTAINER_SETTINGS}),
    *applied({"?platform": "linux/amd64"}),
    *_IMAGE_SETTINGS,
    *applied({"Shell": ["bash", "-c"]}, given={"Healthcheck.Test": ["CMD-SHELL", "true"]}),
    *shown(_ATTACHED, note="the client attaches by itself"),
    *shown({"ArgsEscaped": True}, note="for Windows"),
    *shown({"OnBuild": ["RUN true"]}, note="a commit puts it into the image"),
    *nested("HostConfig.", _HOST_CONFIG),
    *(
        field._replace(given={"NetworkingConfig.EndpointsConfig.{net}.Aliases": ["web"]})
        for field in nested("NetworkingConfig.EndpointsConfig.{net}.", _ENDPOINT + _PRIORITY)
    ),
)
_UPDATE = (
    *_LIMITS,
    *refused(
        {
            "CgroupParent": "/other", "Devices": [{"PathOnHost": "/dev/null"}], "DeviceCgroupRules": ["c 1:3 r"],
            "DeviceRequests": [{"Count": 1}], "Ulimits": [{"Name": "nofile"}],
        },
        note="dockerd cannot update it either",
    ),
    *warned({"Init": True, **_WINDOWS_IO}, note="dockerd cannot update it either"),
)  # fmt: skip
_LOGS = (
    *applied({"?follow": "1", "?since": "5", "?timestamps": "1", "?tail": "3", "?stderr": "1"}),
    *applied({"?stdout": "0"}, given={"?stderr": "1"}),
)
_ATTACH = (
    *applied({"?logs": "1"}),
    *applied({"?stream": "0", "?stdin": "1", "?stdout": "0", "?stderr": "1"}, given={"?stream": "1"}),
    *applied({"?detachKeys": "a"}, given={"?stream": "1", "?stdin": "1"}),
)
_UPGRADE = {"@Upgrade": "websocket", "@Connection": "Upgrade", "@Sec-WebSocket-Key": "a2V5a2V5a2V5a2V5a2V5YQ=="}
_SIZE = {"?h": "24", "?w": "80"}
_RESIZE = applied({"?h": "25", "?w": "81"})
_STOP = applied({"?signal": "SIGINT", "?t": "3"})
_PATH = applied({"?path": "/other"})
_EXEC = applied(
    {
        **_ATTACHED, "ConsoleSize": [24, 80], "Tty": True, "Env": ["A=b"], "Cmd": ["other"],
        "Privileged": True, "User": "ann", "WorkingDir": "/srv",
    }
) + applied({"DetachKeys": "a"}, given={"Tty": True, "AttachStdin": True})  # fmt: skip

_CONTAINERS = (
    Operation("GET /containers/json", {}, applied({"?all": "1", "?limit": "9", "?size": "1", **_NO_SUCH_LABEL})),
    Operation("POST /containers/create", {"Image": IMAGE}, _CREATE, then=("GET /containers/web/json",)),
    Operation("GET /containers/{id}/json", {}, applied({"?size": "1"})),
    Operation("GET /containers/{id}/top", {}, applied({"?ps_args": "aux"})),
    Operation("GET /containers/{id}/logs", {"?stdout": "1"}, _LOGS + applied({"?until": "5"})),
    Operation(
        "GET /containers/{id}/stats",
        {"?stream": "0", "?one-shot": "1"},
        applied({"?stream": "1"}, given={"?one-shot": "0"}) + applied({"?one-shot": "0"}),
    ),
    Operation("POST /containers/{id}/resize", _SIZE, _RESIZE),
    Operation("POST /containers/{id}/start", {}, inert({"?detachKeys": "a"}, note=_AS_DOCKERD)),
    Operation("POST /containers/{id}/stop", {}, _STOP),
    Operation("POST /containers/{id}/restart", {}, _STOP),
    Operation("POST /containers/{id}/kill", {}, applied({"?signal": "SIGINT"})),
    Operation("POST /containers/{id}/update", {}, _UPDATE),
    Operation("POST /containers/{id}/rename", {"?name": "new"}, applied({"?name": "other"})),
    Operation("POST /containers/{id}/attach", {"?stdout": "1"}, _ATTACH),
    Operation("GET /containers/{id}/attach/ws", {"?stdout": "1", **_UPGRADE}, _ATTACH),
    Operation("POST /containers/{id}/wait", {}, applied({"?condition": "removed"})),
    Operation("DELETE /containers/{id}", {}, applied({"?v": "1", "?force": "1"}) + refused({"?link": "1"})),
    Operation("HEAD /containers/{id}/archive", {"?path": "/srv"}, _PATH),
    Operation("GET /containers/{id}/archive", {"?path": "/srv"}, _PATH),
    Operation(
        "PUT /containers/{id}/archive",
        {"?path": "/srv"},
        _PATH + applied({"?noOverwriteDirNonDir": "1", "?copyUIDGID": "1"}),
    ),
    Operation("POST /containers/prune", {}, applied(_NO_SUCH_LABEL)),
    Operation("POST /containers/{id}/exec", {"Cmd": ["true"]}, _EXEC, then=("POST /exec/{exec}/start",)),
    Operation(
        "POST /exec/{id}/start", {}, applied({"Detach": True, "Tty": True, "ConsoleSize": [24, 80]}), target="{exec}"
    ),
    Operation("POST /exec/{id}/resize", _SIZE, _RESIZE, target="{exec}", then=("POST /exec/{exec}/start",)),
)

# -- images, volumes, networks and the node

_BUILD = (
    *applied(
        {
            "?dockerfile": "Other", "?t": "other", "?extrahosts": "db:10.0.0.1", "?remote": "http://web.test/a.git",
            "?q": "1", "?nocache": "1", "?pull": "1", "?memory": 64 * _MIB, "?cpushares": 512, "?cpusetcpus": "0",
            "?cpuquota": 50_000, "?buildargs": _MAP, "?shmsize": _MIB, "?labels": _MAP, "?networkmode": "none",
            "?platform": "linux/arm64", "?target": "other", "@X-Registry-Config": _LOGINS,
        }
    ),
    *applied({"?memswap": -1}, given={"?memory": 64 * _MIB}),
    *applied({"?cpuperiod": 50_000}, given={"?cpuquota": 10_000}),
    *warned({"?cachefrom": [IMAGE]}, note="only the node's own build cache is used"),
    *warned({"?rm": "0"}, note="intermediate containers are always removed"),
    *inert({"?forcerm": "1"}, note="intermediate containers are always removed"),
    *inert({"@Content-type": "application/x-tar"}, note=f"the format is detected; {_AS_DOCKERD}"),
    *refused({"?squash": "1"}),
    *refused({"?outputs": [{"Type": "local"}]}, note="except with `version=2`"),
    *refused({"?version": "2"}, note="except with a `session`, which BuildKit's clients open"),
)  # fmt: skip
_PULL = {"?fromImage": f"{REGISTRY}/web", "?tag": "1"}
_IMPORT = {"?fromImage": None, "?fromSrc": "-"}
_COMMIT = (
    *applied({"?container": "old", "?comment": "a", "?author": "a", "?pause": "0", "?changes": "USER ann"}),
    *applied({"?repo": "other", "?tag": "2"}, given={"?repo": "web"}),
    *_IMAGE_SETTINGS,
    *applied({"Shell": ["bash", "-c"], "OnBuild": ["RUN true"]}),
    *inert(
        {**_CONTAINER_SETTINGS, **_ATTACHED, "ArgsEscaped": True},
        note="dockerd stores it in the image, but no container inherits it",
    ),
)
_NO_PARENTS = "there are no intermediate images"
_NETWORK = (
    *applied(
        {
            "Name": "other", "Driver": "overlay", "Scope": "swarm", "Internal": True, "Attachable": True,
            "ConfigOnly": True, "ConfigFrom.Network": "other", "EnableIPv6": True,
            "Options": {"com.docker.network.driver.mtu": "1400"}, "Labels": _MAP,
        }
    ),
    *applied(
        {
            "Subnet": "10.2.0.0/24", "IPRange": "10.1.0.0/25", "Gateway": "10.1.0.9",
            "AuxiliaryAddresses": {"a": "10.1.0.8"},
        },
        under="IPAM.Config[].",
        given={"Subnet": "10.1.0.0/24"},
    ),
    *applied({"IPAM.Options": _MAP}, note="it is stored, and the response warns that it has no effect"),
    *inert({"CheckDuplicate": True}, note="names are always unique, as in Docker from API 1.44"),
    *refused({"Ingress": True}, note="the routing mesh needs no network"),
    *refused({"EnableIPv4": False}, note="except `true`", words="without IPv4"),
    *refused({"IPAM.Driver": "other"}, note="except `default`"),
)  # fmt: skip
_PLUGINS = ("GET /plugins/privileges", "POST /plugins/pull", "POST /plugins/create")
_OTHER_PLATFORM = {"os": "linux", "architecture": "s390x"}
_ONE_PLATFORM = "except the image's own, because a node has one platform of each image"
_PLATFORM = refused({"?platform": _OTHER_PLATFORM}, note=_ONE_PLATFORM)
_OF_A_PLUGIN = ("enable", "disable", "upgrade", "set")

_NODE = (
    Operation(
        "GET /images/json",
        {},
        applied({"?shared-size": "1", "?manifests": "1", **_NO_SUCH_LABEL})
        + inert({"?all": "1"}, note=_NO_PARENTS)
        + inert({"?digests": "1"}, note="digests are always listed, as in Docker"),
    ),
    Operation("POST /build", {}, _BUILD),
    Operation(
        "POST /build/prune",
        {},
        applied({"?all": "1", "?filters": {"id": ["a"]}})
        + applied(dict.fromkeys(("?keep-storage", "?reserved-space", "?max-used-space"), _MIB))
        + refused({"?min-free-space": _MIB}),
    ),
    Operation("GET /images/{name}/json", {}, applied({"?manifests": "1"}) + _PLATFORM, target=IMAGE),
    Operation("GET /images/{name}/history", {}, _PLATFORM, target=IMAGE),
    Operation("GET /images/{name}/get", {}, _PLATFORM, target=IMAGE),
    Operation(
        "POST /images/create",
        _PULL,
        applied({"?fromImage": f"{REGISTRY}/other", "?tag": "2", "?platform": "linux/amd64", **_AUTH})
        + applied({"?fromSrc": "web.test/a", "?repo": "a", "?message": "a", "?changes": "USER a"}, given=_IMPORT),
    ),
    Operation("POST /images/{name}/push", {}, applied({"?tag": "2", **_AUTH}) + _PLATFORM, target=f"{REGISTRY}/web"),
    Operation("POST /images/{name}/tag", {"?repo": "new"}, applied({"?repo": "other", "?tag": "2"}), target=IMAGE),
    Operation(
        "DELETE /images/{name}",
        {},
        applied({"?force": "1"})
        + inert({"?noprune": "1"}, note=_NO_PARENTS)
        + refused({"?platforms": _OTHER_PLATFORM}, note=_ONE_PLATFORM, words="platform"),
        target=IMAGE,
    ),
    Operation("GET /images/search", refusal=501),
    Operation("POST /images/prune", {"?filters": {"dangling": ["false"]}}, applied(_NO_SUCH_LABEL)),
    Operation("GET /images/get", {"?names": IMAGE}, applied({"?names": "other"}) + _PLATFORM),
    Operation(
        "POST /images/load",
        {},
        inert({"?quiet": "1"}, note="only the loaded images are reported anyway")
        + refused({"?platform": _OTHER_PLATFORM}, note="of several platforms in an archive, the node's is loaded"),
    ),
    Operation("POST /commit", {"?container": "web"}, _COMMIT),
    Operation(
        "POST /auth",
        {**_LOGIN, "serveraddress": REGISTRY},
        applied({"username": "bob", "password": "other", "serveraddress": "other.test"})
        + inert({"email": "ann@web.test"}, note=_AS_DOCKERD),
    ),
    Operation("GET /events", {"?until": "9"}, applied({"?since": "5", "?until": "8", **_NO_SUCH_LABEL})),
    Operation("GET /system/df", {}, applied({"?type": "volume", "?verbose": "1"})),
    Operation("GET /volumes", {}, applied(_NO_SUCH_LABEL)),
    Operation(
        "POST /volumes/create",
        {"Name": "data"},
        applied({"Name": "other", "Driver": "other", "DriverOpts": _MAP, "Labels": _MAP})
        + tuple(
            field._replace(given={"Driver": "cluster"}) for field in nested("ClusterVolumeSpec.", _CLUSTER_VOLUME_SPEC)
        ),
        in_cluster=True,
    ),
    Operation(
        "PUT /volumes/{name}",
        {"?version": VERSION, "Spec.Availability": "pause"},
        applied({"?version": VERSION + 1}) + nested("Spec.", _CLUSTER_VOLUME_SPEC),
        in_cluster=True,
    ),
    Operation("DELETE /volumes/{name}", {}, applied({"?force": "1"}), target="nosuch"),
    Operation("POST /volumes/prune", {}, applied({"?filters": {"all": ["true"]}})),
    Operation("GET /networks", {}, applied(_NO_SUCH_LABEL)),
    Operation("GET /networks/{id}", {}, applied({"?verbose": "1", "?scope": "swarm"}), "wide", in_cluster=True),
    Operation("POST /networks/create", {"Name": "new"}, _NETWORK, in_cluster=True),
    Operation(
        "POST /networks/{id}/connect",
        {"Container": "web"},
        applied({"Container": "old"})
        + nested("EndpointConfig.", _ENDPOINT + inert({"GwPriority": 1}, note=_PRIORITY[0].note)),
    ),
    Operation("POST /networks/{id}/disconnect", {"Container": "web"}, applied({"Container": "old", "Force": True})),
    Operation("POST /networks/prune", {}, applied(_NO_SUCH_LABEL)),
    Operation("GET /plugins", {}, inert({"?filters": {"enable": ["true"]}}, note="the list is always empty")),
    *(Operation(name, refusal=501) for name in _PLUGINS),
    *(Operation(f"POST /plugins/{{name}}/{verb}", refusal=404) for verb in _OF_A_PLUGIN),
    Operation("DELETE /plugins/{name}", refusal=404),
)

# -- the cluster


def _references(kind: str) -> tuple[Field, ...]:
    return applied(
        {
            "File.Name": "other", "File.UID": "1", "File.GID": "1", "File.Mode": 0o400, f"{kind}ID": "other",
            f"{kind}Name": "other",
        },
        under=f"{kind}s[].",
        given={"File.Name": "word", f"{kind}ID": "id", f"{kind}Name": "word"},
    )  # fmt: skip


_TASK_CONTAINER = (
    *applied(
        {
            "Image": f"{REGISTRY}/other:1", "Labels": _MAP, "Command": ["sh"], "Args": ["true"], "Hostname": "other",
            "Env": ["A=b"], "Dir": "/srv", "User": "ann", "Groups": ["10"], "TTY": True, "OpenStdin": True,
            "ReadOnly": True, "StopSignal": "SIGINT", "StopGracePeriod": _SECOND, "Hosts": ["10.0.0.1 db"],
            "DNSConfig.Nameservers": ["10.0.0.1"], "DNSConfig.Search": ["test"], "DNSConfig.Options": ["ndots:2"],
            "Init": True, "Sysctls": {"net.core.somaxconn": "9"}, "CapabilityAdd": ["CAP_NET_ADMIN"],
            "CapabilityDrop": ["CAP_CHOWN"], "Privileges.Seccomp.Mode": "unconfined",
            "Privileges.AppArmor.Mode": "disabled", "OomScoreAdj": 100,
        }
    ),
    *applied(
        {"Profile": base64.b64encode(b'{"defaultAction": "SCMP_ACT_LOG"}').decode()},
        under="Privileges.Seccomp.",
        given={"Mode": "custom", "Profile": base64.b64encode(b'{"defaultAction": "SCMP_ACT_ALLOW"}').decode()},
    ),
    *applied({"File": "a", "Registry": "a"}, under="Privileges.CredentialSpec.", note="for Windows"),
    *refused({"Config": "a"}, under="Privileges.CredentialSpec.", note="use `File` or `Registry`"),
    *refused({"Runtime": {}}, under="Configs[].", given={"ConfigName": "word"}, note="for Windows"),
    *refused(dict.fromkeys(("User", "Role", "Type", "Level"), "a"), under="Privileges.SELinuxContext."),
    *inert({"Privileges.SELinuxContext.Disable": True}, note="containers get no SELinux labels"),
    *inert({"Privileges.NoNewPrivileges": True}, note="it is the default; an update with `true` restores it"),
    *applied({"Isolation": "hyperv"}, note="for Windows"),
    *nested("Mounts[].", _MOUNT),
    *nested("HealthCheck.", _HEALTH),
    *_references("Secret"),
    *_references("Config"),
    *_ULIMITS,
)  # fmt: skip
_SERVICE_NETWORKS = applied(
    {"Target": "other", "Aliases": ["other"], "DriverOpts": _MAP}, under="Networks[].", given={"Target": "wide"}
)
_GENERIC = "Resources.Reservations.GenericResources[]."
_TASK = (
    *nested("ContainerSpec.", _TASK_CONTAINER),
    *refused({"PluginSpec": {"Name": "a"}, "NetworkAttachmentSpec": {"ContainerID": "a"}}),
    *refused({"Runtime": "plugin"}, note="except `container`"),
    *applied(
        {
            "Resources.Limits.NanoCPUs": 10**9, "Resources.Limits.MemoryBytes": 64 * _MIB, "Resources.Limits.Pids": 9,
            "Resources.Reservations.NanoCPUs": 10**9, "Resources.Reservations.MemoryBytes": 64 * _MIB,
            "RestartPolicy.Condition": "none", "RestartPolicy.Delay": _SECOND, "RestartPolicy.MaxAttempts": 3,
            "RestartPolicy.Window": _SECOND, "Placement.Constraints": ["node.role==worker"],
            "Placement.Preferences[].Spread.SpreadDescriptor": "node.labels.zone", "Placement.MaxReplicas": 2,
            "ForceUpdate": 1, "LogDriver.Name": "none",
        }
    ),
    *applied({"SwapBytes": _MIB, "MemorySwappiness": 10}, under="Resources.", given={"Limits.MemoryBytes": 64 * _MIB}),
    *applied({"Options": {"max-size": "1m"}}, under="LogDriver.", given={"Name": "json-file"}),
    *refused(
        {f"{_GENERIC}NamedResourceSpec": {"Kind": "a", "Value": "x"}},
        note="a service reserves a number of units, and the scheduler chooses them",
        words="generic resource 'a=x'",
    ),
    *applied({"Kind": "b", "Value": 2}, under=f"{_GENERIC}DiscreteResourceSpec.", given={"Kind": "a", "Value": 1}),
    *applied(
        {"Architecture": "arm64", "OS": "windows"},
        under="Placement.Platforms[].",
        given={"Architecture": "amd64", "OS": "linux"},
    ),
    *_SERVICE_NETWORKS,
)  # fmt: skip
_ROLLOUT = applied(
    {
        "Parallelism": 3, "Delay": _SECOND, "FailureAction": "continue", "Monitor": _SECOND, "MaxFailureRatio": 0.5,
        "Order": "start-first",
    },
    given={"Parallelism": 2},
)  # fmt: skip
_SERVICE = (
    *applied(
        {
            "Name": "other", "Labels": _MAP, "Mode.Replicated.Replicas": 3, "Mode.Global": {}, "Mode.GlobalJob": {},
            "EndpointSpec.Mode": "dnsrr",
        }
    ),
    *applied({"MaxConcurrent": 2, "TotalCompletions": 9}, under="Mode.ReplicatedJob.", given={"TotalCompletions": 5}),
    *nested("TaskTemplate.", _TASK),
    *nested("UpdateConfig.", _ROLLOUT),
    *nested("RollbackConfig.", _ROLLOUT),
    *_SERVICE_NETWORKS,
    *applied(
        {"Name": "other", "Protocol": "udp", "TargetPort": 81, "PublishedPort": 8081, "PublishMode": "host"},
        under="EndpointSpec.Ports[].",
        given={"TargetPort": 80, "PublishedPort": 8080},
    ),
    *applied(_AUTH),
)  # fmt: skip
_WEB = {"Name": "web", "TaskTemplate.ContainerSpec.Image": IMAGE}
_CA = make_ca()
_SIGNING_CA = {"SigningCACert": make_ca(key=_CA.key).certificate_pem, "SigningCAKey": _CA.key_pem}
_SWARM = (
    *applied(
        {
            "Labels": _MAP, "Orchestration.TaskHistoryRetentionLimit": 9, "Dispatcher.HeartbeatPeriod": 9 * _SECOND,
            "CAConfig.NodeCertExpiry": 86400 * _SECOND,
        }
    ),
    *applied({"AutoLockManagers": True}, under="EncryptionConfig.", given={"AutoLockManagers": False}),
    *refused({"Name": "other"}, note="except `default`, as in Docker"),
    *stored(
        dict.fromkeys(
            ("SnapshotInterval", "KeepOldSnapshots", "LogEntriesForSlowFollowers", "ElectionTick", "HeartbeatTick"), 77
        ),
        under="Raft.",
        note="`/info` warns of it",
    ),
    *applied({"SigningCACert": _CA.certificate_pem}, under="CAConfig.", given=_SIGNING_CA),
    *applied({"SigningCAKey": _CA.key_pem}, under="CAConfig.", given={"SigningCACert": _CA.certificate_pem}),
    *applied(
        {"ExternalCAs": [{"Protocol": "cfssl", "URL": "https://b.test"}]},
        under="CAConfig.",
        given={"SigningCACert": _CA.certificate_pem, "ExternalCAs": [{"Protocol": "cfssl", "URL": "https://a.test"}]},
    ),
    *stored(
        {"Name": "local", "Options": {"max-size": "1m"}},
        under="TaskDefaults.LogDriver.",
        note="`json-file` and `local`; `/info` warns of it",
    ),
    *refused({"TaskDefaults.LogDriver.Name": "none"}, note="other drivers, which would keep logs off the node"),
)  # fmt: skip
_LOOPBACK = {"ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": "127.0.0.1"}
_ADDRESSES = applied({"ListenAddr": "127.0.0.1:2377", "AdvertiseAddr": "127.0.0.2", "DataPathAddr": "eth0"})
_INIT = (
    *_ADDRESSES,
    *applied({"DataPathPort": 4790, "DefaultAddrPool": ["10.9.0.0/16"], "SubnetSize": 25}),
    *nested("Spec.", _SWARM),
    *stored({"Spec.CAConfig.ForceRotate": 1}, note="the counter's first value; a later change rotates the root"),
)
_KEY, _OTHER_KEY = (format_unlock_key(byte * 32) for byte in (b"a", b"b"))
_AT_VERSION = {"?version": VERSION}
_VERSION = applied({"?version": VERSION + 1})
_DATA = base64.b64encode(b"data").decode()
_PAYLOAD = {"Name": "other", "Data": base64.b64encode(b"other").decode(), "Templating.Name": "golang"}
_NO_TEMPLATE_OPTIONS = refused({"Templating.Options": _MAP}, note="the template driver has none")
_NO_DRIVER = refused({"Driver": {"Name": "vault"}}, note="the managers store every secret")
_NEW_PAYLOAD = applied({**_PAYLOAD, "Labels": _MAP}) + _NO_TEMPLATE_OPTIONS
_RELABEL = _VERSION + applied({"Labels": _MAP}) + _NO_TEMPLATE_OPTIONS
_unchangeable = partial(refused, note="unless it is unchanged, as in Docker", words="only updates to Labels")

_CLUSTER = (
    Operation("POST /swarm/init", _LOOPBACK, _INIT),
    Operation(
        "POST /swarm/join",
        {**_LOOPBACK, "RemoteAddrs": ["127.0.0.1:2377"], "JoinToken": "a"},
        _ADDRESSES + applied({"RemoteAddrs": ["127.0.0.2:2377"], "JoinToken": "b"}),
    ),
    *(
        operation._replace(in_cluster=True)
        for operation in (
            Operation("POST /swarm/init", _LOOPBACK, applied({"ForceNewCluster": True})),
            Operation("POST /swarm/leave", {}, applied({"?force": "1"})),
            Operation(
                "POST /swarm/update",
                _AT_VERSION,
                _SWARM
                + _VERSION
                + applied({"CAConfig.ForceRotate": 1})
                + applied({"?rotateWorkerToken": "1", "?rotateManagerToken": "1", "?rotateManagerUnlockKey": "1"}),
            ),
            Operation(
                "POST /swarm/unlock",
                {"UnlockKey": _KEY},
                applied({"UnlockKey": _OTHER_KEY}),
            ),
            Operation("GET /nodes", {}, applied({"?filters": {"role": ["manager"]}})),
            Operation("DELETE /nodes/{id}", {}, applied({"?force": "1"})),
            Operation(
                "POST /nodes/{id}/update",
                _AT_VERSION,
                _VERSION + applied({"Name": "other", "Labels": _MAP, "Role": "manager", "Availability": "drain"}),
            ),
            Operation("GET /services", {}, applied({"?status": "1", **_NO_SUCH_LABEL})),
            Operation("POST /services/create", _WEB, _SERVICE),
            Operation("GET /services/{id}", {}, applied({"?insertDefaults": "1"})),
            Operation(
                "POST /services/{id}/update",
                _WEB | _AT_VERSION,
                _SERVICE
                + _VERSION
                + applied({"?rollback": "previous"})
                + inert({"?registryAuthFrom": "previous-spec"}, note="a service keeps the logins of both its specs"),
            ),
            Operation("GET /services/{id}/logs", {"?stdout": "1"}, _LOGS + applied({"?details": "1"})),
            Operation("GET /tasks", {}, applied(_NO_SUCH_LABEL)),
            Operation("GET /tasks/{id}/logs", {"?stdout": "1"}, _LOGS + applied({"?details": "1"}), target="web.1"),
            Operation("GET /secrets", {}, applied(_NO_SUCH_LABEL)),
            Operation("POST /secrets/create", {"Name": "word", "Data": _DATA}, _NEW_PAYLOAD + _NO_DRIVER),
            Operation(
                "POST /secrets/{id}/update",
                _AT_VERSION,
                _RELABEL
                + _NO_DRIVER
                + applied({"Data": _DATA})
                + _unchangeable({"Name": "other", "Templating.Name": "golang"}),
            ),
            Operation("GET /configs", {}, applied(_NO_SUCH_LABEL)),
            Operation("POST /configs/create", {"Name": "word", "Data": _DATA}, _NEW_PAYLOAD),
            Operation("POST /configs/{id}/update", _AT_VERSION, _RELABEL + _unchangeable(_PAYLOAD)),
        )
    ),
)

OPERATIONS = (*_CONTAINERS, *_NODE, *_CLUSTER)
"""Every operation that takes a parameter or a JSON body."""
