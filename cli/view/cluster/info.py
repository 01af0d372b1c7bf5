"""JSON and text output of `pyswarm info`."""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from pyswarm.cli.view.pretty import Field, render_fields
from pyswarm.common.node.manager_ports import DEFAULT_PORTS, listening_ports
from pyswarm.common.node_config.parse import as_toml, settings_of
from pyswarm.common.specs.log_settings import SECRET_OPTIONS
from pyswarm.common.values.human import plural
from pyswarm.proto.model.networks import DEFAULT_ADDRESS_POOLS, DEFAULT_DATA_PATH_PORT, DEFAULT_SUBNET_SIZE
from pyswarm.proto.model.spec import ClusterSpec


def node_info(status: Mapping[str, Any]) -> dict[str, Any]:
    """Return this node's fields, from pyswarmd's status."""
    role = status.get("role") or ""
    return {
        "LocalNodeState": _state(status),
        "NodeID": status.get("node_id") or "",
        "ClusterID": status.get("cluster_id") or "",
        "Role": role,
        "ControlAvailable": role == "manager",
        "NodeAddr": status.get("advertise_addr") or "",
        **_ports(status.get("ports") or {}),
        "RemoteManagers": [
            {"NodeID": manager.get("node_id", ""), "Addr": manager.get("addr", "")}
            for manager in status.get("managers") or ()
        ],
        **({"Runtime": "docker", "DockerEngine": status["engine_address"]} if status.get("engine_address") else {}),
        "DockerAPI": list((status.get("docker_api") or {}).get("addresses") or ()),
        "Daemons": [
            {
                "Name": daemon.get("name", ""),
                "Pid": daemon.get("pid") or 0,
                "Running": bool(daemon.get("running")),
                "Restarts": daemon.get("restarts") or 0,
            }
            for daemon in status.get("daemons") or ()
        ],
    }


def _ports(ports: Mapping[str, Any]) -> dict[str, Any]:
    """Return this node's ports as a manager, unless they are the defaults."""
    if not ports:
        return {}
    current = listening_ports(**{name: ports.get(name, default) for name, default in DEFAULT_PORTS.items()})
    former = [port + offset for port in ports.get("former_ports", ()) for offset in (0, 1)]
    return {"ManagerPorts": list(current), "FormerManagerPorts": former}


def _state(status: Mapping[str, Any]) -> str:
    if status.get("locked"):
        return "locked"
    return "active" if status.get("node_id") else "inactive"


def engine_node_settings_info(values: Mapping[str, object]) -> dict[str, Any]:
    """Return the settings that apply to a node that uses Docker Engine. The others configure pyswarm's runtime."""
    shared = ("labels", "node-generic-resources", "log-level")
    return {"Settings": {key: value for key, value in values.items() if key in shared or key.startswith("services.")}}


def settings_info(values: Mapping[str, object], *, data_root: str) -> dict[str, Any]:
    """Return the effective settings without secrets, and some of them again under the names of `docker info`."""
    settings = settings_of(values)
    log_options = {name: "<hidden>" if name in SECRET_OPTIONS else value for name, value in settings.log_opts}
    return {
        "LoggingDriver": settings.log_driver,
        "DockerRootDir": data_root,
        "RegistryConfig": {"Mirrors": list(settings.registry_mirrors)},
        "DefaultAddressPools": [{"Base": pool.base, "Size": pool.size} for pool in settings.default_address_pools],
        "Settings": {**values, "log-opts": log_options},
    }


def manager_info(
    *,
    node_id: str,
    cluster_id: str,
    leader_node_id: str,
    leader_addr: str,
    is_leader: bool,
    term: int,
    applied_version: int,
    managers: int,
    nodes: int,
    server_version: str,
) -> dict[str, Any]:
    """Return the cluster's fields, from a manager's response."""
    return {
        "NodeID": node_id,
        "ClusterID": cluster_id,
        "Role": "manager",
        "ControlAvailable": True,
        "Managers": managers,
        "Nodes": nodes,
        "IsLeader": is_leader,
        "LeaderNodeID": leader_node_id,
        "LeaderAddr": leader_addr,
        "Term": term,
        "AppliedVersion": applied_version,
        "ServerVersion": server_version,
    }


def network_info(spec: ClusterSpec) -> dict[str, Any]:
    """Return the cluster's network settings, with defaults for those that are unset."""
    return {
        "DefaultAddrPool": list(spec.default_address_pools or DEFAULT_ADDRESS_POOLS),
        "SubnetSize": spec.subnet_size or DEFAULT_SUBNET_SIZE,
        "DataPathPort": spec.data_path_port or DEFAULT_DATA_PATH_PORT,
        "MeshNodes": list(spec.mesh_nodes),
    }


def with_docker_fields(info: Mapping[str, Any]) -> dict[str, Any]:
    """Add the fields that scripts read from `docker info`: `{{.Swarm.LocalNodeState}}`, `{{.Swarm.NodeID}}`."""
    names = ("NodeID", "NodeAddr", "LocalNodeState", "ControlAvailable", "Error", "RemoteManagers", "Nodes", "Managers")
    swarm = {name: info[name] for name in names if name in info}
    networks = {name: info[name] for name in ("DefaultAddrPool", "SubnetSize", "DataPathPort") if name in info}
    cluster = {"ID": info.get("ClusterID", ""), **networks}
    return {**info, "Swarm": {"LocalNodeState": "active", **swarm, "Cluster": cluster}}


def info_text(info: Mapping[str, Any]) -> str:
    state = str(info.get("LocalNodeState", "active"))
    cluster = {
        "NodeID": str(info.get("NodeID", "")),
        "Is Manager": "true" if info.get("ControlAvailable") else "false" if info.get("NodeID") else "",
        "ClusterID": str(info.get("ClusterID", "")),
        "Managers": str(info.get("Managers", "")),
        "Nodes": str(info.get("Nodes", "")),
        "Default Address Pool": "  ".join(info.get("DefaultAddrPool", ())),
        "SubnetSize": str(info.get("SubnetSize", "")),
        "Data Path Port": str(info.get("DataPathPort", "")),
        "Mesh Nodes": ", ".join(info.get("MeshNodes", ())),
        "Floating Address": _floating_address(info),
        "Path Encryption": {True: "on", False: "off", None: ""}[info.get("DataPathEncryption")],
        "Default Userns": str(info.get("DefaultUsernsMode", "")),
        "External CAs": ", ".join(info.get("ExternalCAs", ())),
        "Leader": _leader(info),
        "Term": str(info.get("Term", "")),
        "Applied Version": str(info.get("AppliedVersion", "")),
        "Node Address": str(info.get("NodeAddr", "")),
        "Manager Ports": ", ".join(map(str, info.get("ManagerPorts", ()))),
        "Former Manager Ports": ", ".join(map(str, info.get("FormerManagerPorts", ()))),
    }
    pools = info.get("DefaultAddressPools", ())
    security_options = (option.partition(",")[0].removeprefix("name=") for option in info.get("SecurityOptions", ()))
    fields: list[Field] = [
        ("Context", str(info.get("Context", ""))),
        ("Containers", _containers(info)),
        ("Images", str(info.get("Images", ""))),
        ("Server Version", str(info.get("ServerVersion", ""))),
        ("Swarm", state),
        ("Cluster", cluster if info.get("NodeID") else {}),
        ("Manager Addresses", [manager["Addr"] for manager in info.get("RemoteManagers", ())]),
        ("Daemons", _daemons(info.get("Daemons", ()))),
        ("Docker Engine", str(info.get("DockerEngine", ""))),
        ("Docker API", info.get("DockerAPI", ())),
        ("Logging Driver", str(info.get("LoggingDriver", ""))),
        ("Security Options", ", ".join(security_options)),
        ("Data Root", str(info.get("DockerRootDir", ""))),
        ("Registry Mirrors", info.get("RegistryConfig", {}).get("Mirrors", ())),
        ("Default Address Pools", [f"Base: {pool['Base']}, Size: {pool['Size']}" for pool in pools]),
        ("Error", re.sub(r"(?<![.:?])\n", ". ", info.get("Error", "").strip()).replace("\n", " ")),
        ("Settings", [f"{name} = {as_toml(value)}" for name, value in info.get("Settings", {}).items()]),
        ("Warnings", info.get("Warnings", ())),
    ]
    return render_fields(fields)


def _containers(info: Mapping[str, Any]) -> str:
    if "Containers" not in info:
        return ""
    counts = (f"{info[f'Containers{state}']} {state.lower()}" for state in ("Running", "Paused", "Stopped"))
    return f"{info['Containers']} ({', '.join(counts)})"


def _floating_address(info: Mapping[str, Any]) -> str:
    holders = ", ".join(info.get("FloatingAddressHolders", ())) or "no node"
    return f"{info['FloatingAddress']} (held by {holders})" if "FloatingAddress" in info else ""


def _leader(info: Mapping[str, Any]) -> str:
    if info.get("IsLeader"):
        return "this node"
    leader, address = info.get("LeaderNodeID", ""), info.get("LeaderAddr", "")
    if leader:
        return f"{leader} ({address})" if address else str(leader)
    return "none is known" if "Managers" in info else ""


def _daemons(daemons: Sequence[Mapping[str, Any]]) -> dict[str, str]:
    return {
        daemon["Name"]: (f"running, pid {daemon['Pid']}" if daemon["Running"] else "not running")
        + (f", restarted {plural(daemon['Restarts'], 'time')}" if daemon["Restarts"] else "")
        for daemon in daemons
    }
