"""What users may read and write, by their role and scope (pure). docs/reference/access.md describes the rules.

The auth interceptor (common/rpc) has already checked each method's minimum role. manager/api calls this package.

    rights.py       a caller's role and scope
    scope.py        which stacks, names, networks and ports a scope covers
    checks.py       what the API calls: `authorize` for every plan, `check_request` before it
    writes.py       the rules for each change of a plan, denied by default
    services.py     the rules for services, and for the secrets and configs that they use
    volumes.py      the rules for volume mounts
    images.py       the rules for cluster images: which names an operator writes, and which it reads
    elevation.py    which settings of a service need an admin
    quotas.py       what a scope uses, and the check of its quota, which binds admins too
    networks.py     the rules for networks
    requests.py     early checks of a scoped user's request, so that later errors reveal nothing about other stacks
    view.py         the snapshot and the events that a scoped user sees
    redaction.py    the fields that a role may not read, and other stacks' names in messages
"""
