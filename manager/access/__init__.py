"""What users may read and write, by their role and scope (pure). docs/reference/access.md describes the rules.

The gRPC gate (common/rpc) has already checked the lowest role of each method. manager/api calls this package.

    rights.py       a caller's role and scope
    scope.py        which stacks, names, networks and ports a scope covers
    checks.py       what the API calls: `authorize` for every plan, `check_request` before it
    writes.py       the rules for each change of a plan, denied by default
    services.py     the rules for services, and for the secrets and configs that they use
    volumes.py      the rules for volume mounts
    elevation.py    the classification of every field of a service's spec
    networks.py     the rules for networks
    requests.py     early checks of a scoped user's request, so that a decider's errors reveal nothing
    view.py         the snapshot and the events that a scoped user sees
    redaction.py    the fields that a role may not read, and other stacks' names in messages
    values.py       the values of variables in commands, which viewers may not read either
"""
