"""The worker: node supervisor, agent, standalone containers, networking, DNS, and image layers served to peers.

It never imports `manager` or `agent_runtime`. Its layers, each of which imports only those below it:

    main.py, member.py, node.py, join.py, remains.py
                                                start the daemons and compose their parts
    docker/, standalone/                        a node on Docker Engine; containers that belong to no service
    conditions/, cluster_member.py              the node's conditions; what every kind of member runs
    agent/                                      runs the assigned tasks
    network/, volumes/, image_peers/, secrets/, runtime/, floating/, reboots/
                                                the node's resources, which do not know each other
    dns/                                        the containers' DNS server
    supervisor/, kernel/                        pyswarmd; namespaces, netlink and nftables
"""

from pyswarm.common import limit_grpc_to_tls_1_3, set_up_process

set_up_process()
limit_grpc_to_tls_1_3()
