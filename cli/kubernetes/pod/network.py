"""Translate a pod's host name, /etc/hosts entries and DNS settings, and read its containers' ports."""

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.nodes import Value, node
from pyswarm.cli.kubernetes.pod_interface import ContainerPort, PodContext
from pyswarm.cli.kubernetes.reader import Reader
from pyswarm.common.template.placeholders import escape_placeholders
from pyswarm.common.values.ports import PORT_MAX
from pyswarm.common.values.resolv_conf import EMBEDDED_DNS_ADDRESS

KUBE_DNS = f"kube-dns.kube-system.svc.cluster.local:{EMBEDDED_DNS_ADDRESS}"
"""An /etc/hosts entry that points Kubernetes' DNS name, which charts use in nginx's `resolver`, at our DNS server."""

_HOSTNAME_MAX = 64
_DNS_POLICIES = ("ClusterFirst", "ClusterFirstWithHostNet", "Default", "None")

CONTAINER_PORT = Fields(
    "ContainerPort",
    supported={
        "containerPort": "the port; all ports are open to the stack's services, whether listed or not",
        "name": "for probes and Services",
        "protocol": "TCP or UDP",
        "hostPort": "a port published in host mode",
        "hostIP": "the `host_ip` of that port: a loopback address, or 0.0.0.0 for everyone",
    },
)
HOST_ALIAS = Fields("HostAlias", supported={"ip": "the address", "hostnames": "its names"})
DNS_CONFIG = Fields(
    "PodDNSConfig",
    supported={
        "nameservers": "`dns` with `dnsPolicy: None`; otherwise ignored with a warning",
        "searches": "`dns_search`",
        "options": "`dns_opt`",
    },
)
DNS_OPTION = Fields("PodDNSConfigOption", supported={"name": "the option", "value": "its value"})


def host_keys(spec: Reader, context: PodContext) -> dict[str, Value]:
    """Return the host name, the domain, `extra_hosts` and the DNS keys."""
    host_network = spec.flag("hostNetwork")
    aliases = [
        node(f"{name}:{alias.required_text('ip')}", alias.location)
        for alias in spec.children("hostAliases", HOST_ALIAS)
        for name in alias.texts("hostnames")
    ]
    if host_network:  # the pod has the node's host name, and the node's DNS servers
        return {"extra_hosts": aliases, **_dns_keys(spec, host_network=True)}
    return {**_name_keys(spec, context), "extra_hosts": [*aliases, KUBE_DNS], **_dns_keys(spec, host_network=False)}


def container_ports(container: Reader, *, host_network: bool) -> tuple[ContainerPort, ...]:
    """On the host's network a port is open without being published, so `hostPort` adds nothing."""
    ports = []
    for port in container.children("ports", CONTAINER_PORT):
        protocol = port.choice("protocol", ("TCP", "UDP", "SCTP"), "TCP")
        if protocol == "SCTP":
            port.error("protocol", "SCTP is not supported", "Use TCP or UDP, or remove the port.")
        elif port.require("containerPort"):
            number = port.integer("containerPort", minimum=1, maximum=PORT_MAX)
            host_port = port.integer("hostPort", maximum=PORT_MAX)
            if host_network and host_port not in (0, number):
                port.error("hostPort", "must equal containerPort with hostNetwork", "Remove hostPort.")
            if host_network and port.text("hostIP") not in ("", "0.0.0.0", "::"):
                port.error("hostIP", "has no effect with hostNetwork", "Remove it, and let the program bind it.")
            host_port = 0 if host_network else host_port
            ports.append(
                ContainerPort(port.text("name"), number, protocol.lower(), host_port, port, port.text("hostIP"))
            )
    return tuple(ports)


def _name_keys(spec: Reader, context: PodContext) -> dict[str, Value]:
    if override := spec.text("hostnameOverride"):
        return {"hostname": escape_placeholders(override)}
    hostname, subdomain = context.hostname, context.subdomain
    if context.kind != "StatefulSet":  # its controller overwrites both fields
        hostname, subdomain = escape_placeholders(spec.text("hostname")) or hostname, spec.text("subdomain")
    domain = f"{subdomain}.{context.namespace}.svc.cluster.local" if subdomain else None
    if not (domain and spec.flag("setHostnameAsFQDN")):
        return {"hostname": hostname, "domainname": domain}
    shortest = hostname.replace("{{.Task.Ordinal}}", "0").replace("{{.Task.ID}}", "0" * 25)
    if len(f"{shortest}.{domain}") > _HOSTNAME_MAX:
        predicate = f"makes the host name longer than the kernel's limit of {_HOSTNAME_MAX} characters"
        spec.error("setHostnameAsFQDN", predicate, "Remove it, or shorten the names.")
    return {"hostname": f"{hostname}.{domain}"}


def _dns_keys(spec: Reader, *, host_network: bool) -> dict[str, Value]:
    policy, config = spec.choice("dnsPolicy", _DNS_POLICIES), spec.child("dnsConfig", DNS_CONFIG)
    if host_network and policy == "ClusterFirstWithHostNet":
        spec.ignore("dnsPolicy", "a task on the host's network cannot resolve the names of Services")
    if policy == "None":
        config.require("nameservers")
    elif config.has("nameservers"):
        # In Kubernetes they are asked only if the cluster's DNS server is down; `dns` would replace the node's servers.
        config.ignore("nameservers", "they are used only with dnsPolicy: None")
    options = [(item.required_text("name"), item.text("value")) for item in config.children("options", DNS_OPTION)]
    return {
        "dns": config.texts("nameservers") if policy == "None" else None,
        "dns_search": [domain.removesuffix(".") or "." for domain in config.texts("searches")],
        "dns_opt": [f"{name}:{value}" if value else name for name, value in options],
    }
